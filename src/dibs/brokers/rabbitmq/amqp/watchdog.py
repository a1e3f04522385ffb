"""Notices a channel that has stopped confirming while its connection is alive. Used on one I/O thread.

After a cluster has lost and regained its majority, RabbitMQ can leave all further publishes of a channel to a queue
unanswered. It reports no error, and heartbeats continue. Only a new channel helps.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Generic, TypeVar

from dibs.brokers.rabbitmq.amqp.publisher import Publisher
from dibs.model.backoff import Backoff

_T = TypeVar("_T")

#: Seconds for which one message may be the oldest unanswered one. It grows with each silence in a row, because a
#: replacement can duplicate messages, and a large message on a slow network must still get through.
_TIMEOUT = Backoff(first=10.0, limit=160.0, jitter=False)


class ConfirmWatchdog(Generic[_T]):
    """Watches one channel and its successors. It has a timer only while answers are missing."""

    def __init__(self, on_silent: Callable[[Publisher[_T]], None], timeout: Backoff = _TIMEOUT) -> None:
        """`on_silent` is called repeatedly, until the answer arrives or the channel is closed or replaced."""
        self._on_silent = on_silent
        self._timeout = timeout
        self._watched: Publisher[_T] | None = None
        self._silences = 0

    def watch(self, publisher: Publisher[_T]) -> None:
        """Start the timer unless it is running. Call this after each publish."""
        if publisher is not self._watched and (oldest := publisher.oldest_unanswered) is not None:
            self._watched = publisher
            delay = self._timeout.delay_after(self._silences + 1)
            asyncio.get_running_loop().call_later(delay, self._check, publisher, oldest)

    def _check(self, publisher: Publisher[_T], oldest: int) -> None:
        if publisher is not self._watched:
            return
        self._watched = None
        if publisher.channel.reason is not None:
            return
        is_silent = publisher.oldest_unanswered == oldest
        self._silences = self._silences + 1 if is_silent else 0
        self.watch(publisher)
        if is_silent:
            self._on_silent(publisher)
