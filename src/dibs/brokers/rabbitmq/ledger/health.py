"""Reports that a part of a worker cannot start although the worker is connected: in the log, and in pings."""

import asyncio
import logging
from collections.abc import Callable

from dibs.brokers.rabbitmq.amqp import errors
from dibs.brokers.rabbitmq.amqp.election import CandidateLink

_log = logging.getLogger("dibs.rabbitmq")

#: Seconds between two checks, and the number of failed checks in a row that is more than a reconnect.
_CHECK_EVERY, _CHECKS = 1.0, 4


class Standstill:
    """Watches a part that has a connection of its own. Use it only on that connection's I/O thread."""

    def __init__(
        self, part: str, effect: str, shown: dict[str, str], is_worker_connected: Callable[[], bool]
    ) -> None:
        """Watch nothing yet.

        Args:
            part: its key in `WorkerInfo.errors`.
            effect: a sentence that names the work that has stopped.
            shown: the errors with which the worker answers pings.
            is_worker_connected: an outage of the whole server has its own warning.
        """
        self._part = part
        self._effect = effect
        self._shown = shown
        self._is_worker_connected = is_worker_connected
        self._timer: asyncio.TimerHandle | None = None

    def watch(self, link: CandidateLink) -> None:
        """Report the link's failures until `end`. Call this at the start, and when the part stops working."""
        if self._timer is None:
            self._check(link, 0)

    def report(self, cause: str) -> None:
        """Report why the part cannot start."""
        if self._part not in self._shown:
            _log.error("%s error=%s", self._effect, cause)
        self._shown[self._part] = f"{self._effect} {cause}"

    def end(self) -> None:
        """Note that the part works."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        if self._shown.pop(self._part, None):
            _log.info("This part of the worker works again. part=%s", self._part)

    def _check(self, link: CandidateLink, failures: int) -> None:
        error = link.failure
        failures = failures + 1 if error is not None and self._is_worker_connected() else 0
        if failures >= _CHECKS:
            self.report(errors.text_of(error))
        self._timer = asyncio.get_running_loop().call_later(_CHECK_EVERY, self._check, link, failures)
