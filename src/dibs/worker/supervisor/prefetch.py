"""How many jobs an executor may hold: one per slot, plus some prefetched ones while its jobs are short.

Prefetching makes short jobs fast, because the next job is already there when one ends. It must not delay jobs
(guarantee P5, fair dispatch). The window therefore grows only after a series of jobs that end in quick succession,
never exceeds what the executor finishes in `AHEAD` seconds at its recent speed, and is reset by the first long job.
Large jobs narrow it further.
"""

from dibs.brokers.contract import PREFETCH_BYTES
from dibs.brokers.url import scheme_of

#: The seconds of work that may be prefetched.
AHEAD = 0.02
#: The share of a job by which several jobs may exceed them. Otherwise two jobs of 10 ms would never fit.
_ROUNDING = 0.2
#: The assumed seconds between the ends of two jobs, until the gap has been measured.
_FIRST_GAP = 0.005
#: Prefetched jobs are requeued after this many seconds without a job ending: half of the 50 ms that P5 allows.
RECALL_AFTER = 0.025
#: The minimum number of consecutive short jobs before the window grows. Also the span of the mean gap.
EVIDENCE = 8
#: With more prefetched jobs, the mean covers twice their number, so one slow write does not shrink the window.
_WIDE = 128
#: With more, the window shrinks only by the jobs that have ended, unless it is half too large.
_MANY = 32
#: Prefetched jobs are also requeued after this many times `RECALL_AFTER`, even if jobs keep ending.
_MOST_WAITS = 10
#: The maximum number of jobs that an executor holds on any broker.
MOST = 1024
#: Outcomes accumulate until a quarter of the prefetched jobs should have ended, for at most these seconds. With
#: longer waits, the executor runs out of jobs while a batch is stored.
BATCHES, _LONGEST_SLACK = 4, 0.002


def most_held(url: str) -> int:
    """Return the maximum number of jobs that an executor holds on this broker, unless it has more slots."""
    return min(MOST, scheme_of(url).most_held)


class PrefetchWindow:
    """The prefetch window of one executor. Times are from `time.monotonic()`."""

    def __init__(self, slots: int) -> None:
        #: How many jobs the executor may hold.
        self.size = slots
        #: See `most_held`.
        self.most = MOST
        #: Its share of `PREFETCH_BYTES`.
        self.most_bytes = PREFETCH_BYTES
        #: The mean size of the jobs that the executor held when it last got some.
        self._job_bytes = 0
        self._slots = slots
        self._streak = 0
        self._mean_gap = _FIRST_GAP
        #: When a job last ended, or was assigned to a free slot.
        self.progress = 0.0
        self._assigned = 0.0

    def begin(self, now: float, *, has_free_slot: bool = True) -> None:
        """Record that jobs were assigned."""
        self._assigned = now
        if has_free_slot:
            self.progress = now

    def note_sizes(self, held: int, held_bytes: int) -> None:
        """Record what the executor holds after jobs were assigned."""
        self._job_bytes = held_bytes // (held or 1)

    def fitting(self, held: int, held_bytes: int) -> int:
        """Return `size`, or less if so many prefetched jobs like the present ones would exceed `most_bytes`."""
        job_bytes = held_bytes // held if held else self._job_bytes
        return min(self.size, self._slots + self.most_bytes // job_bytes) if job_bytes else self.size

    def advance(self, now: float, ends: int = 1) -> None:
        """Record that jobs ended. Double the window while jobs are short enough, and reset it after a long job.

        Ends that are reported together share the elapsed time: the supervisor was late to read them, and no single
        job took that long.
        """
        gap = (now - self.progress) / ends
        self.progress = now
        if gap >= RECALL_AFTER:
            self.fall_back()
            return
        # A gap of a few milliseconds may be caused by the machine and not the job, so it only raises the mean.
        ahead = self.size - self._slots
        fading = 1 - 1 / (2 * ahead if ahead > _WIDE else EVIDENCE)
        self._mean_gap += (gap - self._mean_gap) * (1 - fading**ends)
        self._streak += ends
        if (ahead - _ROUNDING if ahead > 1 else ahead) * self._mean_gap > AHEAD:
            # A claim for the present room may be under way. If the room shrank, its surplus would be requeued.
            kept = min(self.size - ends, self._most * 3 // 2) if ahead > _MANY else 0
            self.size, self._streak = max(self._most, kept), 0
        elif ahead > _WIDE:
            self.size = min(self.size + ends, self._most)
        while self._streak >= (proof := max(EVIDENCE, self.size)):
            self.size, self._streak = min(self.size * 2, self._most), self._streak - proof

    @property
    def _most(self) -> int:
        """The slots, plus the number of jobs that end within `AHEAD` seconds at the recent speed."""
        jobs = AHEAD / max(self._mean_gap, 1e-6)
        return max(self._slots, min(self.most, self._slots + int(jobs + _ROUNDING if jobs > 1 else jobs)))

    def fall_back(self) -> None:
        """Stop prefetching until short jobs show again that it delays nothing."""
        self.size, self._streak, self._mean_gap = self._slots, 0, _FIRST_GAP

    def slack(self, held: int, now: float) -> float:
        """Return the seconds for which an executor with `held` jobs needs no attention: 0 without prefetched jobs."""
        return self.progress + min(max(0, held - self._slots) // BATCHES * self._mean_gap, _LONGEST_SLACK) - now

    def is_stale(self, held: int, now: float) -> bool:
        """Return whether an executor with `held` jobs has prefetched jobs that wait behind long ones."""
        is_late = now >= self.progress + RECALL_AFTER or now >= self._assigned + _MOST_WAITS * RECALL_AFTER
        return is_late and held > self._slots

    def timeout(self, held: int, now: float) -> float | None:
        """Return the seconds until `is_stale` becomes true if no job ends, or None if it cannot."""
        return max(0.0, self.progress + RECALL_AFTER - now) if held > self._slots else None
