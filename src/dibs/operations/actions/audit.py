"""Records the actions of operators. A tool names the actor, and each action records itself:

    with acting("dashboard", user="ada", origin="10.0.0.7"):
        record(broker, "replay", [queue], count=12, details=describe_filters(filters))

Outside `acting`, the actor is the program that called `app.control`. A record that cannot be stored is a warning.
"""

import os
import re
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from itertools import islice
from typing import Any, Literal, NamedTuple
lazy import getpass

from msgspec.structs import replace

from dibs.brokers.contract import Broker, CancelAnswer
from dibs.errors import BrokerError
from dibs.ledger.audit import KEEP, AuditRecord, store_or_warn
from dibs.model.message import now_ms
from dibs.model.url import mask
from dibs.operations.actions import impact
from dibs.system.identity import host_name
lazy from dibs.ledger.ledger import Ledger
lazy from dibs.operations.search import Moment, check_limit, select_range

Source = Literal["cli", "top", "dashboard", "code", "worker"]

#: The most targets of a record, and the most characters of each of its texts.
_MOST_TARGETS, _LONGEST_TEXT = 20, 300
_NOTHING_STORED = re.compile(r": nothing was stored| Nothing was stored\.")


class _Actor(NamedTuple):
    source: Source
    user: str | None
    origin: str | None
    #: The records so far, by action.
    records: dict[str, tuple[Broker, AuditRecord]]
    #: The numbers of other jobs that change, by action. See `dibs.operations.actions.impact`.
    others: dict[str, int | None]


_ACTOR: ContextVar[_Actor | None] = ContextVar("dibs_actor", default=None)


@contextmanager
def acting(source: Source, *, user: str | None = None, origin: str | None = None) -> Iterator[None]:
    """Attribute the actions of this block to an operator. Calls of one kind become one record, stored at the end.

    The end of the block waits for the broker, so it must not run on an event loop.

    Args:
        source: the tool.
        user, origin: for the dashboard, the name that a login proved and the client's address. Any other tool acts
            as this process's user, on this machine.
    """
    actor = _Actor(source, user, origin, {}, {})
    token = _ACTOR.set(actor)
    try:
        yield
    finally:
        _ACTOR.reset(token)
        for broker, made in actor.records.values():
            clause = impact.as_clause(made.action, actor.others.get(made.action, 0))
            details = ", ".join(filter(None, [made.details, clause]))
            store_or_warn(broker.record_action, replace(made, details=details))


def as_one_action() -> AbstractContextManager[None]:
    """Merge the records of a block as `acting` does, without changing the actor."""
    return acting("code") if _ACTOR.get() is None else nullcontext()


def is_operator() -> bool:
    """Tell whether an operator's tool is acting, and not the application."""
    return (actor := _ACTOR.get()) is not None and actor.source != "code"


def count_others(action: str, count: Callable[[], int | None]) -> None:
    """Before an action inside `acting`, count the other jobs that it will change.

    Only the first call counts. A tool that acts in parts calls this for the whole, since parts affect the same jobs.
    """
    actor = _ACTOR.get()
    if actor is not None and action not in actor.others:
        actor.others[action] = count()


def others(action: str) -> int | None:
    """After an action inside `acting`, return the number from `count_others`; 0 if the action changed nothing."""
    actor = _ACTOR.get()
    return actor.others.get(action, 0) if actor is not None and action in actor.records else 0


def record(
    broker: Broker, action: str, targets: Iterable[str] = (), *, count: int | None = None, details: str = ""
) -> None:
    """Record an action that has succeeded. One with a `count` of 0 changed nothing, and is left out.

    Args:
        broker: on which it was done.
        action: a verb such as "retry" or "pause-task".
        targets: the names of queues, tasks, limits or schedules, or the ids of jobs.
        count: the number of jobs, if the action has one.
        details: the filters or new values. Never arguments or the values of tags.
    """
    if count == 0:
        return
    actor = _ACTOR.get()
    made = _make(actor or _Actor("code", None, None, {}, {}), action, targets, count, details)
    if actor is None:
        store_or_warn(broker.record_action, made)
    else:
        earlier = actor.records.get(action)
        actor.records[action] = broker, made if earlier is None else _merge(earlier[1], made)


def counted[Count: int | None](
    broker: Broker, action: str, targets: Iterable[str], act: Callable[[], Count], *, details: str = ""
) -> Count:
    """Call `act`, and record and return its count, if any. It works in batches, so Ctrl-C leaves a record too."""
    try:
        with _in_batches():
            count = act()
    except KeyboardInterrupt:
        record(broker, action, targets, details=f"{details}, interrupted".removeprefix(", "))
        raise
    record(broker, action, targets, count=count, details=details)
    return count


def cancel(broker: Broker, ids: Collection[str]) -> dict[str, CancelAnswer]:
    """Call `Broker.cancel` for an operator, and record it."""
    count_others("cancel", lambda: impact.of_jobs(broker, "cancel", ids))
    with _in_batches():
        answers = broker.cancel(ids)
    reached = [job_id for job_id, answer in answers.items() if answer in {"cancelled", "requested"}]
    record(broker, "cancel", reached, count=len(reached))
    return answers


@contextmanager
def _in_batches() -> Iterator[None]:
    """Correct the error of an action with several transactions. The broker's text describes only the last one."""
    try:
        yield
    except BrokerError as error:
        text = _NOTHING_STORED.sub("", str(error))
        if text != str(error):
            error.args = (f"{text} A part of the action may have been carried out. Repeat it to complete it.",)
        raise


def describe_filters(filters: Mapping[str, Any], ids: Collection[str] | None = None) -> str:
    """Return the details for an action on selected jobs. The queue is a target, and tags' values may be personal."""
    parts = [
        f"tag {', '.join(value)}" if name == "tags" else f"{name.replace('_', ' ')} {value}"
        for name, value in filters.items()
        if value is not None and name not in {"queue", "status"}
    ]
    if not parts and ids is not None and len(ids) == 1:
        parts.append(f"job {next(iter(ids))}")
    return ", ".join(parts)


def read_audit(ledger: Ledger | None, since: Moment | None, until: Moment | None, limit: int) -> list[AuditRecord]:
    """See `Control.audit`. None is an empty ledger."""
    (start, end), limit = select_range(since, until, KEEP / 1000), check_limit(limit)
    # Without `until`, a record from a machine whose clock is ahead counts too.
    return [] if ledger is None else ledger.audit(start, None if until is None else end, limit=limit)


def _make(actor: _Actor, action: str, targets: Iterable[str], count: int | None, details: str) -> AuditRecord:
    is_remote = actor.source == "dashboard"
    user, origin = (actor.user, actor.origin) if is_remote else (_process_user(), host_name())
    return AuditRecord(
        at=now_ms(),
        action=action,
        targets=tuple(map(_storable, islice(targets, _MOST_TARGETS))),
        details=_storable(details),
        count=count,
        user=_storable(user) if user else None,
        is_verified=is_remote and bool(user),
        source=actor.source,
        origin=_storable(origin) if origin else None,
        _id=f"{time.time_ns():016x}{os.urandom(4).hex()}",
    )


def _merge(first: AuditRecord, second: AuditRecord) -> AuditRecord:
    known = first.details.split("; ")
    return replace(
        first,
        targets=tuple(dict.fromkeys(first.targets + second.targets))[:_MOST_TARGETS],
        details=_storable("; ".join(filter(None, dict.fromkeys([*known, second.details])))),
        count=None if first.count is None or second.count is None else first.count + second.count,
    )


def _process_user() -> str | None:
    try:
        return os.environ.get("SUDO_USER") or getpass.getuser()
    except KeyError, OSError, ImportError:  # a container may run under a number without a name
        return None


def _storable(text: str) -> str:
    text = mask(text)
    text = text if len(text) <= _LONGEST_TEXT else text[: _LONGEST_TEXT - 1] + "…"
    return text.encode("utf-8", "backslashreplace").decode()
