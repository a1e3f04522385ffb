"""A message as a row of `dibs_jobs`, and back. Reading never fails, whichever program wrote the row.

Only this module and `claimed_rows.py` list a message's columns. Statements take their lists from the row classes.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from itertools import chain, groupby
from operator import itemgetter
from typing import Any

import msgspec
from msgspec.structs import astuple, replace

from dibs.brokers.tables.schema import BODY, LAST_MS, read_time, select_list
from dibs.brokers.tables.states import DEAD, DELAYED, PENDING, READY
from dibs.errors import DibsError, JobExists, MessageTooLarge, UsageError
from dibs.ledger.job_info import BODY_BYTES
from dibs.model.codec import ENCODER
from dibs.model.headers import FLOW
from dibs.model.message import Message, now_ms
from dibs.model.sizes import HEADER_DEPTH
from dibs.outcome import DeadLetter
lazy from dibs.brokers.sql.flows import pending

#: While a job is being moved, the lowest bits of its receipt hold its earlier state.
STATE_BITS = 2
#: The largest body. SQLite refuses rows over a billion bytes by default; this leaves room for headers and an error.
MAX_BODY_BYTES = 512 * 1024 * 1024
#: The least seconds for which a member of a flow is kept, so that its flow can show it.
#: The steps of a finished flow are kept as long. After that, `flows/pictures.py` has its picture.
FLOW_KEEP = 600.0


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


class ClaimedRow(MessageRow):
    """The columns of a delivery."""

    seq: int
    returns: int


class MovingRow(JobRow):
    """The columns of a job that is being moved."""

    seq: int = 0
    receipt: int = 0


#: The columns that the plain jobs of one task have in common.
SHARED = ("queue", "priority", "keep", "task", "content_type")
_FIELDS = Message.__struct_fields__
#: The fields and columns in which such jobs differ.
OWN = ("id", "enqueued", "body")
_BODY = slice(OWN.index("body"), None, len(OWN))
_own_values = itemgetter(*map(_FIELDS.index, OWN))
#: The fields that a job usually shares with its neighbours.
_shared_values = itemgetter(*(place for place, name in enumerate(_FIELDS) if name not in OWN))

#: White space beside JSON that pushes a private job's headers, errors and body onto overflow pages. SQLite erases
#: those when it frees them, but leaves stale copies in a table's own pages when it moves rows between them.
PADDING = " " * 4096
_OBJECT = msgspec.json.Decoder(dict[str, Any])
_PACKER = msgspec.msgpack.Encoder()

#: Plain jobs that differ only in id, time and body: the shared values, and a flat list of these three for each job.
#: The body is a bytearray. For other types than that, text and numbers, sqlite3 searches for an adapter, which takes
#: longer than the copy.
Alike = tuple[tuple[Any, ...], list[Any]]
_TIMES = ("enqueued", "due", "expires", "unknown_since", "started", "ended")


class NewJobs:
    """The messages of one send, as parameters for their insertion. Building them needs no lock.

    Raises:
        MessageTooLarge: a body is over `body_bytes`.
    """

    __slots__ = ("fast_rows", "members", "merged", "messages", "prefix", "queues", "rows", "size")

    def __init__(self, messages: Sequence[Message], prefix: str, body_bytes: int = MAX_BODY_BYTES) -> None:
        #: In the form in which they are stored. See `pending`.
        self.messages = messages
        #: The members of flows among them, as they were given.
        self.members: Sequence[Message] = ()
        self.prefix = prefix
        #: An estimate of the bytes to write.
        self.size = 0
        #: With the namespace.
        self.queues: set[str] = set()
        for message in messages:
            self.size += 256 + len(message.body)
        #: Set by the insertion. See `Merged`.
        self.merged: dict[str, str] = {}
        #: All messages are in `fast_rows` if they qualify for the fast path, and otherwise all are in `rows`.
        self.fast_rows = _to_fast_rows(messages, prefix)
        self.rows: Sequence[JobRow] = ()
        if self.fast_rows:
            for shared, _ in self.fast_rows:
                self.queues.add(shared[0])
            return
        for message in messages:
            if len(message.body) > body_bytes:
                raise MessageTooLarge(
                    f"Message {message.id} has {len(message.body)} bytes; at most {body_bytes} are accepted. "
                    "Nothing was stored. Store large data elsewhere and pass a reference."
                )
        self.members = [message for message in messages if FLOW in message.headers]
        if self.members:
            given = [(each, pending.has_inputs(each)) for each in messages]
            stored = [(pending.hold(each) if waits else each, waits) for each, waits in given]
            self.messages = [each for each, _ in stored]
            self.rows = [to_row(each, prefix, is_pending=waits) for each, waits in stored]
        else:
            self.rows = [to_row(message, prefix) for message in messages]
        self.queues = {row.queue for row in self.rows}

    @property
    def ids(self) -> list[str]:
        """The jobs' ids, in order."""
        return [message.id for message in self.messages]

    def explain(self, fault: Exception, taken: Collection[str] | None, location: str) -> DibsError:
        """Return the error for the driver's `fault`. `taken` is None unless an id was a duplicate."""
        error: DibsError
        if taken is None:
            error = UsageError(f"A message has a field of a wrong type or size: {fault}. Nothing was stored.")
        else:
            error = self.refuse_ids(taken, location)
        error.__cause__ = fault
        return error

    def refuse_ids(self, taken: Collection[str], location: str) -> JobExists:
        """Return the error for the ids that other jobs have, and for those that these jobs repeat."""
        names = sorted({*taken, *(job_id for job_id, count in Counter(self.ids).items() if count > 1)})
        listed = ", ".join(names[:5]) + (f" and {len(names) - 5} more" if len(names) > 5 else "")
        how = "already in use" if taken else "given twice in one call"
        text = f"Job ids {how} in {location}: {listed}. Nothing was stored."
        if taken:
            text += (
                " A done or cancelled job has its id until its keep= ends, and a dead letter until it is dropped. "
                "Use a new id. For one waiting job per key, use unique=; with a debounce, a new call moves it."
            )
        return JobExists(text, ids=names)


def columns(row: type[MessageRow], **expressions: str) -> str:
    """Return the result columns from which this row class is built."""
    return select_list(row.__struct_fields__, body=BODY, **expressions)


def _to_fast_rows(messages: Sequence[Message], prefix: str) -> list[Alike]:
    """Return the messages in groups, in their order. The list is empty if any of them cannot take the fast path."""
    if len(messages) == 1:  # grouping saves time only with many
        message = messages[0]
        own: list[Any] = [message.id, message.enqueued, bytearray(message.body)]
        shared = _to_shared(message, prefix)
        return [] if shared is None or len(message.body) > BODY_BYTES else [(shared, own)]
    new: list[Alike] = []
    place = 0
    for _, alike in groupby(map(astuple, messages), _shared_values):
        own = list(chain.from_iterable(map(_own_values, alike)))
        bodies = own[_BODY]
        shared = _to_shared(messages[place], prefix)
        if shared is None or max(map(len, bodies)) > BODY_BYTES:
            return []
        own[_BODY] = map(bytearray, bodies)
        new.append((shared, own))
        place += len(bodies)
    return new


def _to_shared(message: Message, prefix: str) -> tuple[Any, ...] | None:
    """Return the values of `SHARED`, or None if the job has a value that the fast path does not store."""
    if message.due is not None or message.expires is not None or message.unknown_since is not None:
        return None
    if message.attempt != 1 or message.crashes or message.is_suspect or message.error is not None:
        return None
    if message.headers or message.properties or message.is_private:
        return None
    return prefix + message.queue, message.priority, round(message.keep * 1000), message.task, message.content_type


def to_row(message: Message, prefix: str, *, is_pending: bool = False) -> JobRow:
    """Return the row of a waiting job. `prefix` is the namespace with its dot, or ""."""
    headers = ENCODER.encode(message.headers).decode() if message.headers else None
    properties = msgspec.json.encode(message.properties).decode() if message.properties else None
    if message.is_private and headers:
        headers = PADDING + headers
    elif message.is_private:
        properties = (properties or "{}") + PADDING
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
        keep=round((max(message.keep, FLOW_KEEP) if FLOW in message.headers else message.keep) * 1000),
        private=message.is_private,
        task=message.task,
        content_type=message.content_type,
        headers=headers,
        properties=properties,
        error=message.error,
        body=b"" if is_apart(message) else message.body,
        queue=prefix + message.queue,
        state=PENDING if is_pending else DELAYED if message.due is not None and message.due > now_ms() else READY,
    )


def to_dead_row(message: Message, letter: DeadLetter, prefix: str) -> JobRow:
    """Return the row of a dead letter from another broker."""
    row = to_row(message, prefix)
    row.state, row.reason, row.death_error, row.worker = DEAD, letter.reason, letter.error, letter.worker
    row.ended = now_ms() if letter.died is None else letter.died  # dead letters are indexed by this time
    return row


def shift[Row: MessageRow](row: Row, ms: int) -> Row:
    """Return a row whose times are later by `ms`. See `JobTable.skew`."""
    if not ms:
        return row
    times = {name: time for name in _TIMES if (time := getattr(row, name, None))}
    return replace(row, **{name: time + ms for name, time in times.items()})


def was_dead(receipt: int) -> bool:
    """Tell from its receipt whether a job that is being moved is a dead letter."""
    return receipt % (1 << STATE_BITS) == DEAD


def is_apart(message: Message) -> bool:
    """Tell whether the body is stored in `dibs_bodies`. A private one never is: see `PADDING`."""
    return len(message.body) > BODY_BYTES and not message.is_private


def to_message(row: MessageRow, queue: str) -> Message:
    """Return the message in a row. `queue` is the name without the namespace."""
    return Message(
        body=row.body,
        queue=queue,
        id=row.id,
        task=row.task,
        content_type=row.content_type,
        headers=read_object(row.headers) if row.headers else {},
        properties=read_object(row.properties) if row.properties else {},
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


def to_letter(row: JobRow, queue: str) -> DeadLetter:
    """Return the dead letter in a row."""
    return DeadLetter(
        message=to_message(row, queue),
        reason=row.reason or "",
        error=row.death_error or "",
        died=read_time(row.ended),
        worker=row.worker,
    )


def read_object(text: str) -> dict[str, Any]:
    """Decode a JSON object. If it is not usable, return the text under the key `dibs-unreadable`."""
    try:
        value = _OBJECT.decode(text)
        _PACKER.encode(value)  # the format for executors, which has no integers over 64 bits
    except msgspec.DecodeError, RecursionError, OverflowError:
        return {"dibs-unreadable": text}
    may_be_deep = len(text) > 2 * HEADER_DEPTH and text.count("{") + text.count("[") > HEADER_DEPTH
    return {"dibs-unreadable": text} if may_be_deep and _is_deep(value) else value


def _is_deep(value: Any) -> bool:
    """Tell whether a value is nested more deeply than the encoders allow."""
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
