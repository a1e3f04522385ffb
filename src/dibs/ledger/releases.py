"""The releases of the application, which workers report from `DIBS_RELEASE`. Times are ms since 1970."""

import datetime as dt
from collections.abc import Iterable, Sequence
from itertools import zip_longest

import msgspec

from dibs.ledger.statistics import MINUTE
from dibs.model.message import to_datetime
from dibs.model.values import Value

#: A return to an earlier release that lasts less than this is an old worker's restart during a deployment.
_SHORTEST_RETURN = 5 * MINUTE


class Release(msgspec.Struct, Value, frozen=True, kw_only=True):
    """A change of the application's release."""

    #: The value of `DIBS_RELEASE`.
    name: str
    #: When its first worker started, in ms since 1970.
    at: int
    #: The release has run before, as after a rollback.
    is_return: bool = False

    @property
    def started_at(self) -> dt.datetime:
        """`at` as an aware datetime."""
        return to_datetime(self.at)


def changes(starts: Iterable[tuple[int, str]]) -> list[Release]:
    """Return the changes of the release, oldest first, given the times and the releases of workers' starts."""
    turns: list[tuple[int, str]] = []
    for at, name in sorted(starts):
        if not turns or turns[-1][1] != name:
            turns.append((at, name))
    found: list[Release] = []
    seen: set[str] = set()
    for (at, name), following in zip_longest(turns, turns[1:]):
        is_brief = following is not None and following[0] - at < _SHORTEST_RETURN
        if name not in seen or not (is_brief or found[-1].name == name):
            found.append(Release(name=name, at=at, is_return=name in seen))
        seen.add(name)
    return found


def release_at(releases: Sequence[Release], at: int) -> Release | None:
    """Return the latest of these changes that happened at or before `at`."""
    return next((release for release in reversed(releases) if release.at <= at), None)
