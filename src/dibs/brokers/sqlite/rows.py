"""A message as a row of `dibs_jobs`, and back. Reading never fails, whichever program wrote the row."""

from __future__ import annotations

import functools
import sqlite3
from collections.abc import Iterable, Sequence
from itertools import chain, groupby
from operator import itemgetter
from typing import Any

import msgspec
from msgspec.structs import astuple, replace

from dibs.ledger.life import BODY_BYTES
from dibs.ledger.tables import LAST_MS, read_time
from dibs.model.codec import ENCODER
from dibs.model.limits import HEADER_DEPTH
from dibs.model.message import Message
from dibs.outcome import DeadLetter

#: States as they are stored. In SQL they stand as numbers: SQLite uses a partial index only where the query
#: repeats its condition literally.
READY, DELAYED = 0, 1

_NEW_COLUMNS = """
INSERT INTO dibs_jobs (id, enqueued, body, queue, state, priority, attempt, crashes, suspect, keep, private, task,
                       content_type)
"""
#: Takes one job's own values and those that it could share: nothing is inserted where the schema is not version 3.
INSERT_ONE = _NEW_COLUMNS + "SELECT ?, ?, ?, ?, 0, ?, 1, 0, 0, ?, ?, ?, ? FROM dibs_meta WHERE version = 3"  # noqa: S608
#: Rows that one statement inserts. More gain nothing, and it has to be read once per connection.
_AT_ONCE = 64
_FIELDS = Message.__struct_fields__
#: What each job has of its own, in the order of `_NEW_COLUMNS`, and where the bodies of many stand.
_OWN = ("id", "enqueued", "body")
_BODY = slice(2, None, 3)
_own_values = itemgetter(*map(_FIELDS.index, _OWN))
#: What it mostly shares with its neighbours.
_shared_values = itemgetter(*(place for place, name in enumerate(_FIELDS) if name not in _OWN))
#: Takes what `to_row` returns. `seq` is given by SQLite: one more than the largest there is.
INSERT = """
INSERT INTO dibs_jobs (id, queue, state, priority, due, expires, attempt, crashes, suspect, enqueued, unknown_since,
                       keep, private, task, content_type, headers, properties, error, body)
VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)
"""
#: Takes what `to_row` returns, with when the last run began and whose it was behind it.
INSERT_AGAIN = """
INSERT INTO dibs_jobs (id, queue, state, priority, due, expires, attempt, crashes, suspect, enqueued, unknown_since,
                       keep, private, task, content_type, headers, properties, error, body, started, worker)
VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)
"""

#: Takes what `bodies` returns. What stands there already is the same job's: it comes again.
INSERT_BODY = "INSERT OR REPLACE INTO dibs_bodies (job, body) VALUES (?, ?)"

#: Follows the JSON of a private job's properties and pushes its errors and body onto overflow pages. SQLite erases
#: those when it frees them, but leaves stale copies in a table's own pages when it moves rows between them.
_PADDING = " " * 4096
_OBJECT = msgspec.json.Decoder(dict[str, Any])
_PACKER = msgspec.msgpack.Encoder()

#: Of what `to_message` takes, all but id, time and body.
_common_columns = itemgetter(*range(1, 7), *range(8, 16))

#: A row as `to_row` made it, in its order. `INSERT` and this differ in nothing but the state.
Row = tuple[Any, ...]
#: New jobs that differ in id, time and body alone: what they share, and these three of each, one behind the other.
#: The body is a bytearray: for anything but that, text and numbers sqlite3 looks for an adapter, which takes longer
#: than to copy it.
Alike = tuple[Row, list[Any]]


def insert_new(connection: sqlite3.Connection | sqlite3.Cursor, new: Iterable[Alike]) -> None:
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
    own = range(7, 7 + 3 * count, 3)
    values = (f"(?{first}, ?{first + 1}, ?{first + 2}, ?1, 0, ?2, 1, 0, 0, ?3, ?4, ?5, ?6)" for first in own)
    return f"{_NEW_COLUMNS} VALUES {', '.join(values)}"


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


def _to_shared(message: Message, prefix: str) -> Row | None:
    """Return what it may share with others; None: there is more to it than `_NEW_COLUMNS` have room for."""
    if message.due is not None or message.expires is not None or message.unknown_since is not None:
        return None
    if message.attempt != 1 or message.crashes or message.is_suspect or message.error is not None:
        return None
    if message.headers or message.properties or message.is_private:
        return None
    return (
        prefix + message.queue,
        message.priority,
        round(message.keep * 1000),
        int(message.is_private),
        message.task,
        message.content_type,
    )


def to_row(message: Message, queue: str, *, state: int, due: int | None) -> Row:
    """Return the values for INSERT. `queue` has the namespace."""
    properties = msgspec.json.encode(message.properties).decode() if message.properties else None
    return (
        message.id,
        queue,
        state,
        message.priority,
        due,
        message.expires,
        message.attempt,
        message.crashes,
        message.is_suspect,
        message.enqueued,
        message.unknown_since,
        round(message.keep * 1000),
        message.is_private,
        message.task,
        message.content_type,
        ENCODER.encode(message.headers).decode() if message.headers else None,
        (properties or "{}") + _PADDING if message.is_private else properties,
        message.error,
        b"" if is_apart(message) else message.body,
    )


def is_apart(message: Message) -> bool:
    """Tell whether the body is stored in `dibs_bodies`. A private one never is: see `_PADDING`."""
    return len(message.body) > BODY_BYTES and not message.is_private


def bodies(messages: Iterable[Message]) -> list[tuple[str, bytes]]:
    """Return the values for INSERT_BODY, of those that are too large for a row."""
    # The length comes first, which saves a call for each small job.
    return [(each.id, each.body) for each in messages if len(each.body) > BODY_BYTES and is_apart(each)]


def to_message(values: Sequence[Any], queue: str) -> Message:
    """Return the message of these columns: id, priority, due … as `claims` and `dead` select them."""
    (job_id, priority, due, expires, attempt, crashes, suspect, enqueued, unknown_since, keep, private) = values[:11]
    (task, content_type, headers, properties, error, body) = values[11:17]
    # Run for every job, so that it is written out: a call costs more than what it does.
    return Message(
        body=body,
        queue=queue,
        id=job_id,
        task=task,
        content_type=content_type,
        headers=_read_object(headers) if headers else {},
        properties=_read_object(properties) if properties else {},
        priority=priority,
        attempt=attempt if attempt > 0 else 1,
        crashes=max(0, crashes),
        is_suspect=bool(suspect),
        enqueued=read_time(enqueued),
        due=None if due is None else read_time(due),
        expires=None if expires is None else read_time(expires),
        unknown_since=None if unknown_since is None else read_time(unknown_since),
        error=error,
        keep=(keep if 0 <= keep <= LAST_MS else max(0, min(keep, LAST_MS))) / 1000,
        is_private=bool(private),
    )


def to_messages(taken: Sequence[Row], queue: str) -> list[Message]:
    """Return the messages of many rows, in their order.

    Neighbours differ in id, time and body alone, mostly: a copy with these is had in a third of the time.
    """
    messages: list[Message] = []
    for _, alike in groupby(taken, _common_columns):
        first, *others = alike
        message = to_message(first, queue)
        messages.append(message)
        messages += [replace(message, id=row[0], enqueued=read_time(row[7]), body=row[16]) for row in others]
    return messages


def to_letter(values: Sequence[Any], queue: str) -> DeadLetter:
    """Return the dead letter of a message's columns with reason, death_error, ended and worker behind them."""
    reason, death_error, died, worker = values[17:21]
    return DeadLetter(
        message=to_message(values, queue),
        reason=reason or "",
        error=death_error or "",
        died=read_time(died),
        worker=worker,
    )


def _read_object(text: str) -> dict[str, Any]:
    """Return what JSON says; the text itself, under a name that tells so, where it is no object to go on with."""
    try:
        value = _OBJECT.decode(text)
        _PACKER.encode(value)  # as an executor gets it, which has no whole numbers of over 64 bits
    except (msgspec.DecodeError, RecursionError, OverflowError):
        return {"dibs-unreadable": text}
    return {"dibs-unreadable": text} if _is_deep(value) else value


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
