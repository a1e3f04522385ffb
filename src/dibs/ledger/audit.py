"""The record of one action of an operator, and how long such records are kept."""

from __future__ import annotations

import msgspec

#: Ms for which a record is kept, and the most records of a namespace.
KEEP, MOST_RECORDS = 30 * 86_400_000, 50_000


class AuditRecord(msgspec.Struct, frozen=True, kw_only=True):
    """One action of an operator: when, what, how many, who and from where."""

    #: In ms since 1970, by the clock of the machine that acted.
    at: int
    #: Such as "pause", "replay" or "set-limit".
    action: str
    #: The names of the queues, tasks, limits or schedules, or the ids of the jobs; the first twenty of them.
    targets: tuple[str, ...] = ()
    #: The filters or the new values, as text. It never has the value of a tag.
    details: str = ""
    #: The number of jobs or dead letters. None if the action has no such number, or was interrupted.
    count: int | None = None
    #: None for a dashboard whose login has no names.
    user: str | None = None
    #: True if a login proved the name. A process's own user name is not verified.
    is_verified: bool = False
    #: "cli", "top", "dashboard" or "code".
    source: str = "code"
    #: The machine's name, or the address of the dashboard's client.
    origin: str | None = None
    #: Set only for a command without an app, which shows the records of every namespace in a database.
    namespace: str = ""
    id: str = ""
