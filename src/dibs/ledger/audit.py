"""The record of one action of an operator, how long it is kept, and its description, which the caller escapes."""

import datetime as dt
from collections.abc import Callable

import msgspec

from dibs.errors import DibsError
from dibs.model.message import to_datetime
from dibs.model.values import Value
from dibs.text import notices

#: Ms for which a record is kept, and the most records of a namespace.
KEEP, MOST_RECORDS = 30 * 86_400_000, 50_000
#: The `action` of a record that the audit does not show. See `Ledger.mark`.
MARK = "mark"
#: The targets that a description names.
_NAMED = 3


class AuditRecord(msgspec.Struct, Value, frozen=True, kw_only=True):
    """One action of an operator: when, what, how many, who and from where."""

    #: In ms since 1970, by the clock of the machine that acted.
    at: int
    #: Such as "pause", "replay" or "set-limit".
    action: str
    #: The names of the queues, tasks, limits or schedules, or the ids of the jobs; the first twenty of them.
    targets: tuple[str, ...] = ()
    #: The filters or the new values, and how many other jobs it changes, as text. It never has the value of a tag.
    details: str = ""
    #: The number of jobs or dead letters. None if the action has no such number, or was interrupted.
    count: int | None = None
    #: None for a dashboard whose login has no names.
    user: str | None = None
    #: True if a login proved the name. A process's own user name is not verified.
    is_verified: bool = False
    #: "cli", "top", "dashboard", "code", or "worker" for a drop by `keep_dead`.
    source: str = "code"
    #: The machine's name, or the address of the dashboard's client.
    origin: str | None = None
    #: Set only for a command without an app, which shows the records of every namespace in a database.
    namespace: str = ""
    #: Unique. It orders the records of one ms.
    _id: str = msgspec.field(default="", name="id")

    @property
    def acted_at(self) -> dt.datetime:
        """`at` as an aware datetime."""
        return to_datetime(self.at)


def store_or_warn(store: Callable[[AuditRecord], None], record: AuditRecord) -> None:
    """Call `store`, and log a warning if it fails. The action is done by then, so it must not seem to have failed."""
    try:
        store(record)
    except DibsError as error:
        notices.log(f"The action ({record.action}) was carried out, but may be missing from the audit. {error}")


def describe_action(record: AuditRecord) -> str:
    """Return what an action was applied to: "emails (task shop.send)"."""
    targets = ", ".join(record.targets[:_NAMED]) + " and more" * (len(record.targets) > _NAMED)
    return f"{targets} ({record.details})" if targets and record.details else targets or record.details


def describe_user(record: AuditRecord) -> str:
    """Return the user's name, with a mark if no login proved it."""
    if record.user is None:
        return "unknown"
    return record.user if record.is_verified else f"{record.user} (unverified)"


def describe_source(record: AuditRecord) -> str:
    """Return the tool and its place: "cli on web-1", or "dashboard from 10.0.0.7"."""
    if record.origin is None:
        return record.source
    return f"{record.source} {'from' if record.source == 'dashboard' else 'on'} {record.origin}"
