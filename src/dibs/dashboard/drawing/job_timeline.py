"""Lays out a job's timeline: its waits and its runs, in order."""

from typing import NamedTuple

from dibs.ledger.job_info import JobInfo, RunInfo

#: The minimum width of a part in percent, so that it is visible.
_LEAST = 2.0
#: The minimum width in percent at which a part is labeled with its duration.
_TOLD = 7.0


class Interval(NamedTuple):
    """One interval of a job's timeline."""

    #: "wait", "delay", "running", or the outcome of a run.
    kind: str
    started: int
    #: None if the part has not ended.
    ended: int | None
    took: int
    #: In percent of the whole timeline.
    left: float
    width: float
    has_label: bool
    run: RunInfo | None


class JobTimeline(NamedTuple):
    """All parts of a job's timeline."""

    parts: list[Interval]
    #: Whether short parts are drawn wider than their true share.
    is_stretched: bool


def draw(job: JobInfo, now: int) -> JobTimeline:
    """Return a job's timeline up to now. A part whose start is unknown is omitted."""
    raw: list[tuple[str, int, int | None, RunInfo | None]] = []
    at = job.enqueued
    timed = [run for run in job.runs if run.started is not None]
    for run in timed:
        started = run.started or 0
        if at is not None and started > at:
            raw.append(("wait", at, started, None))
        ended = run.ended if run.ended is not None else started
        raw.append((run.outcome, started, max(ended, started), run))
        at = max(ended, started)
    raw += _rest(job, at, now, bool(timed))
    return _measure(raw, now)


def _rest(job: JobInfo, at: int | None, now: int, has_run: bool) -> list[tuple[str, int, int | None, RunInfo | None]]:
    """Return the parts that are still in progress, or the wait of a job that ended without a run."""
    started = job.started if job.started is not None else now
    match job.status:
        case "running":
            waited: list[tuple[str, int, int | None, RunInfo | None]]
            waited = [("wait", at, started, None)] if at is not None and started > at else []
            return [*waited, ("running", started, None, None)]
        case "pending" | "delayed" | "ready" if at is not None:
            return [("delay" if job.status == "delayed" else "wait", at, None, None)]
        case "dead" | "cancelled" | "done" if not has_run and at is not None and job.ended is not None:
            return [("wait", at, max(job.ended, at), None)]
        case _:
            return []


def _measure(raw: list[tuple[str, int, int | None, RunInfo | None]], now: int) -> JobTimeline:
    took = [max((now if ended is None else ended) - started, 0) for _, started, ended, _ in raw]
    total = sum(took) or 1
    shares = [length / total * 100 for length in took]
    least = min(_LEAST, 100 / max(len(raw), 1))
    widened = [max(share, least) for share in shares]
    # The width added to short parts is taken from the others, in proportion to their width above the minimum.
    spare = sum(width - least for width in widened)
    excess = sum(widened) - 100
    widths = [width - excess * (width - least) / spare if spare else 100 / len(raw) for width in widened]
    parts, left = [], 0.0
    for (kind, started, ended, run), length, width in zip(raw, took, widths, strict=True):
        parts.append(Interval(kind, started, ended, length, round(left, 3), round(width, 3), width >= _TOLD, run))
        left += width
    return JobTimeline(parts, any(share < least for share in shares))
