"""A message as a row of `dibs_jobs`, and back. Reading never fails, whichever program wrote the row.

This is the only module that lists a message's columns. Statements take their lists from the row classes.
"""

from __future__ import annotations

import functools
from collections.abc import Iterable, Sequence
from itertools import chain, groupby
from operator import attrgetter, itemgetter
from typing import Any

import msgspec
from msgspec.structs import astuple, replace

from dibs.brokers.tables import tags
from dibs.brokers.tables.queries import BODY, LAST_MS, read_time
from dibs.brokers.tables.schema import SCHEMA_VERSION, Database, insert_into, select_list
from dibs.ledger.job_info import BODY_BYTES
from dibs.model.codec import ENCODER
from dibs.model.limits import HEADER_DEPTH
from dibs.model.message import Message, now_ms
from dibs.model.selection import visible_tags
from dibs.outcome import DeadLetter

#: States as they are stored. In SQL they stand as numbers: SQLite uses a partial index only where the query
#: repeats its condition literally.
READY, DELAYED = 0, 1


class MessageRow(msgspec.Struct, gc=False):
    """The columns that hold a message."""

    id: str
    priority: int
    due: int | None
    expires: int | None
    attempt: int
    crashes: int
    suspect: int
    enqueued: int | None
    unknown_since: int | None
    keep: int
    private: int
    task: str | None
    content_type: str | None
    headers: str | None
    properties: str | None
    error: str | None
    body: bytes


class JobRow(MessageRow):
    """A message with its queue and state, its last run, and its death."""

    queue: str
    state: int
    started: int | None = None
    ended: int | None = None
    worker: str | None = None
    reason: str | None = None
    death_error: str | None = None


class _Shared(msgspec.Struct, gc=False):
    """The columns that the plain jobs of one task have in common."""

    queue: str
    priority: int
    keep: int
    task: str | None
    content_type: str | None


#: Rows that one statement inserts. More gain nothing, and it has to be read once per connection.
_AT_ONCE = 64
_FIELDS = Message.__struct_fields__
#: The fields and columns in which such jobs differ.
_OWN = ("id", "enqueued", "body")
_BODY = slice(_OWN.index("body"), None, len(_OWN))
_own_values = itemgetter(*map(_FIELDS.index, _OWN))
#: What it mostly shares with its neighbours.
_shared_values = itemgetter(*(place for place, name in enumerate(_FIELDS) if name not in _OWN))
_common_columns = attrgetter(*(name for name in MessageRow.__struct_fields__ if name not in {*_OWN, "headers"}))

#: The columns that are the same for every plain job.
_CONSTANTS = {"state": READY, "attempt": 1, "crashes": 0, "suspect": 0, "private": 0}
_INSERT_PLAIN = f"INSERT INTO dibs_jobs ({', '.join([*_CONSTANTS, *_Shared.__struct_fields__, *_OWN])})"
# SQLite chooses `seq`: one more than the largest.
_INSERT = insert_into("dibs_jobs", JobRow.__struct_fields__)
# An existing body belongs to the same job, which is being retried.
_INSERT_BODY = "INSERT OR REPLACE INTO dibs_bodies (job, body) VALUES (?, ?)"

#: White space beside JSON that pushes a private job's headers, errors and body onto overflow pages. SQLite erases
#: those when it frees them, but leaves stale copies in a table's own pages when it moves rows between them.
_PADDING = " " * 4096
_OBJECT = msgspec.json.Decoder(dict[str, Any])
_PACKER = msgspec.msgpack.Encoder()

#: New jobs that differ in id, time and body alone: what they share, and these three of each, one behind the other.
#: The body is a bytearray: for anything but that, text and numbers sqlite3 looks for an adapter, which takes longer
#: than to copy it.
Alike = tuple[tuple[Any, ...], list[Any]]


def columns(row: type[MessageRow], **expressions: str) -> str:
    """Return the result columns from which this row class is built."""
    return select_list(row.__struct_fields__, body=BODY, **expressions)


def insert(connection: Database, jobs: Iterable[JobRow]) -> None:
    """Insert rows at the end of their queues, in this order."""
    connection.executemany(_INSERT, map(astuple, jobs))


def store_bodies(connection: Database, messages: Iterable[Message]) -> None:
    """Store the bodies that are too large for a row."""
    # The length comes first, which saves a call for each small job.
    if large := [(each.id, each.body) for each in messages if len(each.body) > BODY_BYTES and is_apart(each)]:
        connection.executemany(_INSERT_BODY, large)


def store_tags(connection: Database, messages: Iterable[Message]) -> None:
    """Add the tags of these messages to the search index."""
    tags.store(connection, {each.id: own for each in messages if each.headers and (own := visible_tags(each))})


def insert_new(connection: Database, new: Iterable[Alike]) -> None:
    """Insert what `to_new` returned, in this order.

    Most jobs are handed over along with others of their task. What they share is bound once for many, and SQLite is
    called once for them: half the time of one by one, and the interpreter is not let go of in between.
    """
    for shared, alike in groupby(new, itemgetter(0)):
        own = list(chain.from_iterable(each for _, each in alike))
        done = 0
        while left := (len(own) - done) // len(_OWN):
            count = min(_AT_ONCE, 1 << left.bit_length() - 1)
            end = done + count * len(_OWN)
            connection.execute(_insertion(count), (*shared, *own[done:end]))
            done = end


@functools.cache
def _insertion(count: int) -> str:
    """Return the statement for so many rows that share all but id, time and body. Counts are powers of two."""
    return f"{_INSERT_PLAIN} VALUES " + ", ".join(f"({_plain_values(index)})" for index in range(count))


def _plain_values(index: int) -> str:
    """Return the values of one plain job. The shared parameters come first, then those of each job."""
    shared = range(1, 1 + len(_Shared.__struct_fields__))
    first = shared.stop + index * len(_OWN)
    parameters = [f"?{number}" for number in (*shared, *range(first, first + len(_OWN)))]
    return ", ".join([*map(str, _CONSTANTS.values()), *parameters])


#: Takes the shared and the own values of one plain job. Inserts nothing if the schema's version has changed.
INSERT_ONE = f"{_INSERT_PLAIN} SELECT {_plain_values(0)} FROM dibs_meta WHERE version = {SCHEMA_VERSION}"  # noqa: S608


def to_new(messages: Sequence[Message], prefix: str) -> list[Alike] | None:
    """Return them for `insert_new`, in this order; None: there is more to one of them.

    `prefix` is the namespace, as it stands before each queue's name.
    """
    if len(messages) == 1:  # all that saves time with many takes longer than this
        message = messages[0]
        own: list[Any] = [message.id, message.enqueued, bytearray(message.body)]
        shared = _to_shared(message, prefix)
        return None if shared is None or len(message.body) > BODY_BYTES else [(shared, own)]
    new: list[Alike] = []
    place = 0
    for _, alike in groupby(map(astuple, messages), _shared_values):
        own = list(chain.from_iterable(map(_own_values, alike)))
        bodies = own[_BODY]
        shared = _to_shared(messages[place], prefix)
        if shared is None or max(map(len, bodies)) > BODY_BYTES:
            return None
        own[_BODY] = map(bytearray, bodies)
        new.append((shared, own))
        place += len(bodies)
    return new


def _to_shared(message: Message, prefix: str) -> tuple[Any, ...] | None:
    """Return the values of `_Shared`, or None if this is not a plain job."""
    if message.due is not None or message.expires is not None or message.unknown_since is not None:
        return None
    if message.attempt != 1 or message.crashes or message.is_suspect or message.error is not None:
        return None
    if message.headers or message.properties or message.is_private:
        return None
    shared = _Shared(
        queue=prefix + message.queue,
        priority=message.priority,
        keep=round(message.keep * 1000),
        task=message.task,
        content_type=message.content_type,
    )
    return astuple(shared)


def to_row(message: Message, prefix: str) -> JobRow:
    """Return the row of a waiting job. `prefix` is the namespace with its dot, or ""."""
    headers = ENCODER.encode(message.headers).decode() if message.headers else None
    properties = msgspec.json.encode(message.properties).decode() if message.properties else None
    if message.is_private and headers:
        headers = _PADDING + headers
    elif message.is_private:
        properties = (properties or "{}") + _PADDING
    return JobRow(
        id=message.id,
        priority=message.priority,
        due=message.due,
        expires=message.expires,
        attempt=message.attempt,
        crashes=message.crashes,
        suspect=message.is_suspect,
        enqueued=message.enqueued,
        unknown_since=message.unknown_since,
        keep=round(message.keep * 1000),
        private=message.is_private,
        task=message.task,
        content_type=message.content_type,
        headers=headers,
        properties=properties,
        error=message.error,
        body=b"" if is_apart(message) else message.body,
        queue=prefix + message.queue,
        state=DELAYED if message.due is not None and message.due > now_ms() else READY,
    )


def is_apart(message: Message) -> bool:
    """Tell whether the body is stored in `dibs_bodies`. A private one never is: see `_PADDING`."""
    return len(message.body) > BODY_BYTES and not message.is_private


def to_message(row: MessageRow, queue: str) -> Message:
    """Return the message in a row. `queue` is the name without the namespace."""
    # This runs for every job, so it avoids calls.
    return Message(
        body=row.body,
        queue=queue,
        id=row.id,
        task=row.task,
        content_type=row.content_type,
        headers=_read_object(row.headers) if row.headers else {},
        properties=_read_object(row.properties) if row.properties else {},
        priority=row.priority,
        attempt=row.attempt if row.attempt > 0 else 1,
        crashes=max(0, row.crashes),
        is_suspect=bool(row.suspect),
        enqueued=read_time(row.enqueued),
        due=None if row.due is None else read_time(row.due),
        expires=None if row.expires is None else read_time(row.expires),
        unknown_since=None if row.unknown_since is None else read_time(row.unknown_since),
        error=row.error,
        keep=(row.keep if 0 <= row.keep <= LAST_MS else max(0, min(row.keep, LAST_MS))) / 1000,
        is_private=bool(row.private),
    )


def to_messages(taken: Sequence[MessageRow], queue: str) -> list[Message]:
    """Return the messages of many rows, in their order.

    Most neighbours differ only in id, time, body and headers. A copy with these takes a third of the time.
    """
    messages: list[Message] = []
    for _, alike in groupby(taken, _common_columns):
        first, *others = alike
        message = to_message(first, queue)
        messages.append(message)
        messages += [
            replace(message, id=row.id, enqueued=read_time(row.enqueued), body=row.body)
            if row.headers == first.headers
            else replace(
                message,
                id=row.id,
                enqueued=read_time(row.enqueued),
                body=row.body,
                headers=_read_object(row.headers) if row.headers else {},
            )
            for row in others
        ]
    return messages


def to_letter(row: JobRow, queue: str) -> DeadLetter:
    """Return the dead letter in a row."""
    return DeadLetter(
        message=to_message(row, queue),
        reason=row.reason or "",
        error=row.death_error or "",
        died=read_time(row.ended),
        worker=row.worker,
    )


def _read_object(text: str) -> dict[str, Any]:
    """Return what JSON says; the text itself, under a name that tells so, where it is no object to go on with."""
    try:
        value = _OBJECT.decode(text)
        _PACKER.encode(value)  # as an executor gets it, which has no whole numbers of over 64 bits
    except (msgspec.DecodeError, RecursionError, OverflowError):
        return {"dibs-unreadable": text}
    may_be_deep = len(text) > 2 * HEADER_DEPTH and text.count("{") + text.count("[") > HEADER_DEPTH
    return {"dibs-unreadable": text} if may_be_deep and _is_deep(value) else value


def _is_deep(value: Any) -> bool:
    """Tell whether values lie in values more often than all that pass them on can follow."""
    level = [value]
    for _ in range(HEADER_DEPTH + 2):  # the table of headers and the leaves are levels too
        level = [
            inner
            for outer in level
            if isinstance(outer, dict | list)
            for inner in (outer.values() if isinstance(outer, dict) else outer)
        ]
        if not level:
            return False
    return True
