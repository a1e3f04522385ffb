"""Sums a batch of outcomes by queue and minute, for the statistics. It does not depend on any store."""

from collections.abc import Iterable, Iterator, Mapping

import msgspec

from dibs.ledger.statistics import MINUTE, Minute
from dibs.model.checkpoints import has_run_before
from dibs.model.message import Delivery
from dibs.outcome import Cancelled, Dead, Done, Outcome, Released, RetryIn

#: The field of `Sums` that counts each outcome.
KINDS = {"done": "done", "retry": "retried", "dead": "dead", "cancelled": "cancelled"}


class Sums(msgspec.Struct, gc=False):
    """The counters of a `Minute`, which are also columns of `dibs_minutes`."""

    done: int = 0
    retried: int = 0
    dead: int = 0
    cancelled: int = 0
    runs: int = 0
    ran: int = 0
    waits: int = 0
    waited: int = 0
    longest: int = 0


class FirstRuns(msgspec.Struct, gc=False):
    """Jobs of one queue and task that are done after their first run. No time is negative, and all are in ms."""

    durations: list[int] = []
    waits: list[int] = []


#: By queue and task.
FirstRunsByTask = Mapping[tuple[str, str | None], FirstRuns]


class MinuteSums:
    """The totals of a batch, by minute and queue."""

    def __init__(self) -> None:
        self._sums: dict[tuple[int, str], Sums] = {}

    def add(
        self, queue: str, outcome: str, at: int, *, started: int | None, ended: int | None, since: int | None
    ) -> None:
        """Count one outcome.

        Args:
            queue: the job's queue.
            outcome: "done", "retry", "dead" or "cancelled". Of a "snooze" or a "fan-out", only the run counts.
            at: when the outcome was recorded.
            started, ended: the times of the run. None if there was no run.
            since: the earliest time at which the job could have started. None if unknown, or if the job ran before.
        """
        if started is None and outcome in {"retry", "cancelled"}:
            return  # the job was postponed, or cancelled while it waited
        key = (at - at % MINUTE, queue)
        sums = self._sums.get(key)
        if sums is None:
            sums = self._sums[key] = Sums()
        if outcome in KINDS:
            setattr(sums, KINDS[outcome], getattr(sums, KINDS[outcome]) + 1)
        if started is None or ended is None:
            return
        sums.runs += 1
        sums.ran += max(ended - started, 0)
        if since is not None:
            waited = max(started - since, 0)
            sums.waits += 1
            sums.waited += waited
            sums.longest = max(sums.longest, waited)

    def add_first_runs(self, runs: FirstRunsByTask, *, prefix: str, now: int) -> None:
        """Count these jobs as `add_all` does, but without a loop over them."""
        for (queue, _), own in runs.items():
            sums = self._sums.setdefault((now - now % MINUTE, prefix + queue), Sums())
            sums.done += len(own.waits)
            sums.runs += len(own.waits)
            sums.waits += len(own.waits)
            sums.ran += sum(own.durations)
            sums.waited += sum(own.waits)
            sums.longest = max(sums.longest, *own.waits)

    def add_all(self, outcomes: Iterable[tuple[Delivery, Outcome]], *, prefix: str, now: int) -> None:
        """Count the outcomes of a batch. `prefix` is prepended to their queues' names. It inlines `add`."""
        start = now - now % MINUTE
        by_queue: dict[str, Sums] = {}
        for delivery, outcome in outcomes:
            kind = type(outcome)
            if kind is Released:
                continue
            run = outcome.run  # type: ignore[union-attr]  # only a release has none
            if run is None and kind in (RetryIn, Cancelled):
                continue  # the job was postponed, or cancelled while it waited
            message = delivery.message
            sums = by_queue.get(message.queue)
            if sums is None:
                sums = by_queue[message.queue] = self._sums.setdefault((start, prefix + message.queue), Sums())
            if kind is Done:
                sums.done += 1
            else:
                sums.retried += isinstance(outcome, RetryIn) and not outcome.is_snooze
                sums.dead += kind is Dead
                sums.cancelled += kind is Cancelled
            if run is None:
                continue
            started = run.started
            sums.runs += 1
            if run.ended > started:  # the clock may have been set back
                sums.ran += run.ended - started
            headers = message.headers
            since = message.due or (None if headers and has_run_before(headers, started) else message.enqueued)
            if since is not None and message.attempt == 1 and not message.crashes:
                waited = started - since
                sums.waits += 1
                if waited > 0:
                    sums.waited += waited
                    if waited > sums.longest:  # noqa: PLR1730 -- max() is a call
                        sums.longest = waited

    def rows(self) -> Iterator[tuple[int, str, Sums]]:
        """Yield each minute and queue with its sums."""
        for (start, queue), sums in sorted(self._sums.items()):
            yield start, queue, sums

    def minutes(self) -> list[Minute]:
        """Return the sums as values."""
        return [
            Minute(start=start, queue=queue, **msgspec.structs.asdict(sums)) for start, queue, sums in self.rows()
        ]

    def forget(self, before: int) -> None:
        """Discard the minutes before that time."""
        for key in [key for key in self._sums if key[0] < before]:
            del self._sums[key]
