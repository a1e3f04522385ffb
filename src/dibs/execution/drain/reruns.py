"""Ends a drain in which a job snoozes or is handed over for ever. Neither uses an attempt, so nothing else would."""

from __future__ import annotations

from collections import Counter

from dibs.errors import UsageError
from dibs.model.checkpoints import read_saved
from dibs.model.message import Message
from dibs.outcome import Outcome, Released, RetryIn

#: How often a job may be handed over, and how often it may snooze, with the same values in its checkpoints.
_SAME_HANDOVERS, _SAME_SNOOZES = 100, 1_000
#: The most handovers and snoozes of a job whose values are always new, such as the time.
_MOST_RERUNS = 10_000


class Reruns:
    """Counts the handovers and snoozes of each job in one drain."""

    def __init__(self) -> None:
        self._by_job: Counter[str] = Counter()
        self._by_state: Counter[int] = Counter()

    def count(self, message: Message, outcome: Outcome) -> None:
        """Note the end of a run, and raise `UsageError` if its job seems endless. `message` has the newest values."""
        is_snooze = isinstance(outcome, RetryIn) and outcome.is_snooze
        if not is_snooze and not isinstance(outcome, Released):
            return
        values = frozenset((name, bytes(data)) for name, data in read_saved(message.headers).values.items())
        state = hash((message.id, is_snooze, values))
        self._by_job[message.id] += 1
        self._by_state[state] += 1
        job, repeats, reruns = (
            f"Job {message.id} of task {message.task}",
            self._by_state[state],
            self._by_job[message.id],
        )
        if is_snooze and (repeats >= _SAME_SNOOZES or reruns >= _MOST_RERUNS):
            raise UsageError(
                f"{job} keeps snoozing and is due again at once, so the drain would never end. It has run "
                f"{reruns:,} times. Give Snooze a delay, or make the job's condition true before the drain."
            )
        if not is_snooze and repeats >= _SAME_HANDOVERS:
            raise UsageError(
                f"{job} gets no further: it was interrupted {repeats} times with the same values in its "
                "checkpoints. Each run must continue from the checkpoint's value, and must not reset it."
            )
        if reruns >= _MOST_RERUNS:
            raise UsageError(
                f"{job} has not ended after {reruns:,} interrupted runs. If each run saves a new value before it "
                "does any work, the job gets no further. Otherwise test it with fewer items."
            )
