"""Jinja filters that format numbers, times and untrusted text. All are pure."""

import datetime as dt
import json
import time
from typing import Any

from markupsafe import Markup, escape

from dibs.dashboard.zones import local
from dibs.ledger.audit import describe_action, describe_source, describe_user
from dibs.model.message import now_ms
from dibs.model.serialization.encrypted import with_labels
from dibs.model.tracebacks import gist
from dibs.operations.flows.place import shown_status
from dibs.operations.tag_search import format_tags
from dibs.schedules.records import to_ms
from dibs.schedules.status import format_rule, format_time
from dibs.system.dates import LAST_MS
from dibs.text.escaping import amount, megabytes, visible
from dibs.text.rates import format_rate

#: Longest text that a page shows of an error, an argument or a result, in characters.
LONGEST = 64 * 1024
#: The label of each state on a page, with the symbol that is shown beside its colour.
SIGNS = {
    "pending": "◌",
    "delayed": "◷",
    "ready": "○",
    "running": "●",
    "done": "✓",
    "dead": "✕",
    "cancelled": "⊘",
    "retry": "↻",
    "fan-out": "⋔",
    "lost": "⚡",
    "interrupted": "‖",
    "waiting": "○",
    "enqueued": "○",
    "skipped": "»",
    "missed": "–",
    "gone": "?",
    "active": "✓",
    "paused": "‖",
    "asleep": "○",
    "overdue": "◷",
    "failing": "✕",
    "stalled": "‖",
    "unfinished": "●",
    "finished": "■",
}
#: In seconds, the longest first, each with the unit of its remainder.
_UNITS = ((86_400, "d", 3_600, "h"), (3_600, "h", 60, "min"), (60, "min", 1, "s"))


def number(value: float | None) -> str:
    """Return a count with thousands separators, or a dash if it is unknown."""
    return "–" if value is None else f"{value:,.0f}".replace(",", "\u202f")


def percent(share: float) -> str:
    """Return a fraction as a percentage: "62 %", "0.4 %"."""
    return f"{share * 100:.{1 if 0 < share < 0.0995 else 0}f}\u202f%"


def change(fraction: float) -> str:
    """Return a relative change: "+12 %", "−40 %", and from ten times on "×14"."""
    if fraction >= 9:
        return f"×{number(fraction + 1)}"
    points = round(fraction * 100)
    return f"{'+' if points > 0 else '−' if points else ''}{abs(points)}\u202f%"


def _duration_of_seconds(seconds: float | None) -> str:
    return duration(None if seconds is None else seconds * 1000)


def duration(ms: float | None) -> str:
    """Return a length of time in two figures or so: "12 ms", "3.4 s", "2 min 5 s", "3 h 20 min", "4 d 2 h"."""
    if ms is None:
        return "–"
    if ms < 1000:
        return f"{ms:.0f} ms"
    if ms < 59_500:
        return f"{ms / 1000:.1f} s" if ms < 9_950 else f"{ms / 1000:.0f} s"
    seconds = round(ms / 1000)
    for unit, name, below, below_name in _UNITS:
        if seconds >= unit:
            whole, rest = divmod(seconds, unit)
            part = rest // below
            return f"{whole} {name} {part} {below_name}" if part else f"{whole} {name}"
    return f"{seconds} s"


def clock(ms: int | None, now: int | None = None) -> str:
    """Return a time of day in the page's zone, with the date if that is not today."""
    if ms is None:
        return "–"
    then, today = local(ms), local(now if now is not None else now_ms())
    form = "%H:%M:%S" if then.date() == today.date() else "%d %b %H:%M:%S"
    return then.strftime(form if then.year == today.year else "%Y-%m-%d %H:%M")


def minute(ms: int, now: int | None = None) -> str:
    """Return `clock` without the seconds."""
    shown = clock(ms, now)
    return shown[:-3] if shown.count(":") == 2 else shown


def moment(ms: int | None, now: int | None = None) -> Markup:
    """Return a time as an element that has the full value in an attribute and in its tooltip."""
    if ms is None:
        return Markup('<span class="none">–</span>')
    ms = min(ms, LAST_MS)
    full = f"{local(ms):%Y-%m-%d %H:%M:%S}.{ms % 1000:03d}"
    stamp = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(ms / 1000)) + "Z"
    return Markup('<time datetime="{}" title="{}">{}</time>').format(stamp, full, clock(ms, now))


def ago(ms: int | None, now: int) -> str:
    """Return how long ago that was."""
    return "–" if ms is None else duration(max(0, now - ms)) + " ago"


def relative(at: dt.datetime, now: int) -> str:
    """Return "in 5 min" or "5 min ago"."""
    ms = to_ms(at)
    return f"in {duration(ms - now)}" if ms > now else ago(ms, now)


def size(count: int) -> str:
    """Return a number of bytes in the unit that fits."""
    for unit in ("B", "kB", "MB", "GB"):
        if count < 999.5 or unit == "GB":
            return f"{count:.0f} {unit}" if unit == "B" else f"{count:.3g} {unit}"
        count = count / 1000  # type: ignore[assignment]  # a float from here on
    return ""


def status(value: str) -> Markup:
    """Return a state or outcome as a word with its sign, in its colour."""
    return Markup('<span class="status {0}"><span aria-hidden="true">{1}</span>{0}</span>').format(
        value, SIGNS.get(value, "·")
    )


def clip(text: str, limit: int = LONGEST) -> str:
    """Escape invisible characters, and shorten a long `text` in the middle: a traceback's ends matter most."""
    if len(text) > limit:
        half = limit // 2
        text = f"{text[:half]}\n\n[… {number(len(text) - 2 * half)} characters left out …]\n\n{text[-half:]}"
    return visible(text.replace("\r\n", "\n"))


def gist_of(error: str | None) -> str:
    """Return the line of an error that names the exception."""
    return visible(" ".join(gist(error or "")[:300].split()))


def pretty(data: bytes) -> str:
    """Return JSON with its lines indented, other text as it is, and other bytes as Python writes them."""
    if len(data) > 4 * LONGEST:  # indenting it all would be slow, and most of it is not shown
        return clip(data[:LONGEST].decode("utf-8", "replace") + data[-LONGEST:].decode("utf-8", "replace"))
    try:
        text = with_labels(json.dumps(json.loads(data), ensure_ascii=False, indent=2))
    except ValueError, RecursionError:
        try:
            text = data.decode()
        except UnicodeDecodeError:
            text = repr(data)[2:-1]
    return clip(text)


def short_id(value: str) -> Markup:
    """Return a job id that shows its distinguishing part first: the last twelve characters of a UUID."""
    if len(value) == 36 and value.count("-") == 4:
        return Markup('<span class="dim">{}…</span>{}').format(value[:8], value[-12:])
    return escape(value if len(value) <= 40 else value[:39] + "…")


def tag_links(tags: dict[str, str]) -> list[tuple[str, str]]:
    """Return each tag's label, and the search that finds exactly its value."""
    return [(visible(f"{name}={text}"), format_tags({name: text})) for name, text in tags.items()]


FILTERS: dict[str, Any] = {
    "tag_links": tag_links,
    "number": number,
    "percent": percent,
    "change": change,
    "amount": amount,
    "rate": format_rate,
    "duration": duration,
    "seconds": _duration_of_seconds,
    "clock": clock,
    "minute": minute,
    "moment": moment,
    "ago": ago,
    "relative": relative,
    "rule": format_rule,
    "in_zone": format_time,
    "sign": SIGNS.get,
    "visible": visible,
    "size": size,
    "megabytes": megabytes,
    "status": status,
    "shown_status": shown_status,
    "clip": clip,
    "gist": gist_of,
    "pretty": pretty,
    "short_id": short_id,
    "action": describe_action,
    "user": describe_user,
    "source": describe_source,
}
