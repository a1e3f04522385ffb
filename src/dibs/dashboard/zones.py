"""The time zone in which a page shows times: the browser's, which its script puts into a cookie, or the server's."""

import datetime as dt
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from dibs.errors import BadOption
from dibs.schedules.cron_syntax import load_zone
from dibs.system.dates import LAST_MS

ZONE_COOKIE = "dibs-zone"
#: Jinja's macros and the charts format times too, and do not see the page's context.
_shown: ContextVar[dt.tzinfo | None] = ContextVar("dibs_dashboard_zone", default=None)


def read_zone(name: str | None) -> dt.tzinfo | None:
    """Return the zone with this IANA name. None, for a missing or unknown name, stands for the server's zone."""
    try:
        return load_zone(name) if name else None
    except BadOption:
        return None


@contextmanager
def showing(zone: dt.tzinfo | None) -> Iterator[None]:
    """Use this zone in this thread until the end of the block."""
    token = _shown.set(zone)
    try:
        yield
    finally:
        _shown.reset(token)


def shown_zone() -> dt.tzinfo | None:
    """Return the zone of the page that is being rendered."""
    return _shown.get()


def local(ms: int) -> dt.datetime:
    """Return a time as the page's clocks show it."""
    return dt.datetime.fromtimestamp(min(ms, LAST_MS) // 1000, _shown.get())
