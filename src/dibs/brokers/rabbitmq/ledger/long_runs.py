"""Records the start of long runs, so that the ledger can show a run whose worker died.

Short runs are not recorded, so there is no cost per job. Runs on the consumer's I/O thread.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence

from dibs.brokers.rabbitmq.ledger.entries import Began
from dibs.ledger.snapshot import Running, WorkerInfo
from dibs.model.message import Delivery, Message, now_ms

#: Seconds after which a run is recorded.
_WHILE = 1.0


class LongRuns:
    """Watches the runs of one worker."""

    def __init__(self, worker: str, held: Callable[[], Iterable[Delivery]], tell: Callable[[Sequence[Began]], None]):
        """`held` returns the worker's deliveries, and `tell` writes entries to the ledger."""
        self._worker = worker
        self._held = held
        self._tell = tell
        self._running: list[Running] = []
        self._recorded: set[tuple[str, int, int]] = set()
        self._timer: asyncio.TimerHandle | None = None

    def see(self, snapshot: WorkerInfo) -> None:
        """Update the running jobs from a snapshot."""
        self._running = [running for executor in snapshot.executors for running in executor.running]
        if self._running and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(_WHILE, self._check)

    def _check(self) -> None:
        """Record the runs that are old enough, and check again later if others are not."""
        self._timer = None
        held = {delivery.message.id: delivery.message for delivery in self._held()}
        latest = now_ms() - round(_WHILE * 1000)
        going_on = [running for running in self._running if running.id in held]
        lasting = {_key(running): running for running in going_on if running.since <= latest}
        began = [
            _began(held[running.id], running, self._worker)
            for key, running in lasting.items()
            if key not in self._recorded
        ]
        self._recorded = set(lasting)
        if began:
            self._tell(began)
        if len(lasting) < len(going_on):
            self._timer = asyncio.get_running_loop().call_later(_WHILE, self._check)


def _key(running: Running) -> tuple[str, int, int]:
    return running.id, running.attempt, running.since


def _began(message: Message, running: Running, worker: str) -> Began:
    return Began(
        message.id,
        message.queue,
        message.task,
        message.enqueued,
        now_ms(),
        worker,
        running.attempt,
        running.since,
    )
