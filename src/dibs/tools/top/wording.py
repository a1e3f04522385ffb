"""Formats numbers and times for narrow columns. Times are ms since 1970, and durations are ms."""

import time

from dibs.ledger.job_info import Progress
from dibs.text.escaping import amount

#: Each unit's length in seconds, and its symbol.
_UNITS = ((86_400, "d"), (3_600, "h"), (60, "m"))


def number(value: int | None, room: int = 7) -> str:
    """Return a count in at most `room` columns, four or more; a dash if it is unknown."""
    if value is None:
        return "–"
    forms = [f"{value:,}"]
    for size, unit in ((10**3, "k"), (10**6, "M"), (10**9, "G"), (10**12, "T")):
        if size <= value < 1000 * size:
            forms += [f"{value / size:.1f}{unit}"] * (value < 100 * size) + [f"{value // size}{unit}"]
    return next((form for form in forms if len(form) <= room), forms[-1])


def per_second(value: float | None) -> str:
    """Return a rate in at most seven columns; a dash if it is not known yet."""
    if value is None:
        return "–"
    if value < 0.05:
        return "0/s"
    return f"{value:.1f}/s" if value < 9.95 else f"{number(round(value), 5)}/s"


def change(value: float | None) -> str:
    """Return a rate of change with its sign, or "" if there is no change."""
    if value is None or abs(value) < 0.05:
        return "" if value is not None else "–"
    return ("+" if value > 0 else "−") + per_second(abs(value))


def span(ms: int) -> str:
    """Return a duration in at most two units: "0.4s", "12s", "3m10s", "2h05m", "4d03h"."""
    seconds = max(0, ms) / 1000
    if seconds < 60:
        return f"{seconds:.1f}s" if seconds < 9.95 else f"{seconds:.0f}s"
    whole = int(seconds)
    if whole < 3600:
        return f"{whole // 60}m{whole % 60:02}s"
    if whole < 86_400:
        return f"{whole // 3600}h{whole % 3600 // 60:02}m"
    return f"{whole // 86_400}d{whole % 86_400 // 3600:02}h"


def age(ms: int) -> str:
    """Return an age in one unit."""
    seconds = max(0, ms) // 1000
    for size, unit in _UNITS:
        if seconds >= size:
            return f"{seconds // size}{unit}"
    return f"{seconds}s"


def clock(ms: int) -> str:
    """Return a time of day in the local time zone."""
    return time.strftime("%H:%M:%S", time.localtime(ms / 1000))


def moment(ms: int, now: int) -> str:
    """Return a time in eight columns: the time of day, or the date if it is not today."""
    then, today = time.localtime(ms / 1000), time.localtime(now / 1000)
    return clock(ms) if then[:3] == today[:3] else time.strftime("%d %b  ", then)


def megabytes(count: int) -> str:
    """Return a number of bytes in MB or GB."""
    return f"{count / 1e9:.1f} GB" if count >= 999.5e6 else f"{count / 1e6:.0f} MB"


def bar(progress: Progress, width: int) -> str:
    """Return a progress bar, or "" if the job has reported no total."""
    share = share_of(progress)
    if share is None:
        return ""
    full = round(share * width)
    return "█" * full + "░" * (width - full)


def share_of(progress: Progress) -> float | None:
    """Return a job's progress from 0 to 1, or None if it is unknown."""
    if progress.total is None or not progress.total > 0:
        return None
    return min(max(progress.done / progress.total, 0.0), 1.0)


def far(progress: Progress) -> str:
    """Return a job's progress as a percentage, or else as a count."""
    share = share_of(progress)
    return amount(progress.done) if share is None else f"{share:.0%}"
