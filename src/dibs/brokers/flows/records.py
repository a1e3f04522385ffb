"""Records, which are the only changes of a flow, and their encoding. No I/O.

    table.apply(records.enqueued(messages, now))
    table.apply([records.ended(message, "done", now, result=b"7")])

A record states a member's whole state at a version. `done` wins over all others, and otherwise the highest version
does, so duplicates and the order of records do not matter. A broker whose transactions order the changes needs no
versions, and uses `following`.
"""

import zlib
from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import Literal

import msgspec

from dibs.model.flows import FIRST_VERSION, FLOW, Membership, inputs_of, membership_of
from dibs.model.message import Message

End = Literal["done", "dead", "cancelled"]


# New fields go to the end and have a default, because stored records lack them.
class FlowRecord(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, gc=False):
    """The state of one member."""

    job: str
    flow: str
    #: None: the next after the stored one. The record is then ignored if the job is unknown, unless it fans out.
    version: int | None
    #: The inputs decide what becomes of a "pending" job. A "ready" job has its arguments.
    state: Literal["pending", "ready", "done", "dead", "cancelled"]
    #: In ms since 1970.
    at: int
    #: The result of a done job, or the `call` of one that has not ended. None if it is not kept.
    data: bytes | None = None
    #: See `InputEnd.detail`.
    detail: str = ""
    #: Empty keeps the stored one. The queue is without the namespace.
    task: str = ""
    queue: str = ""
    #: The fields of each `Input`. Empty keeps the stored ones.
    inputs: tuple[tuple[str, bool, bool], ...] = ()
    #: Of a fan-out. They count only if this record does, so the first of two runs wins.
    children: tuple[FlowRecord, ...] = ()
    #: In a dump of a fan-out: the number of inputs that have fanned out too. They come first.
    nested: int = 0
    #: In a dump of a fan-out: the job itself, and then its former inputs. See `statements.ORIGIN`.
    origin: tuple[str, ...] = ()


_RECORDS = msgspec.msgpack.Decoder(list[FlowRecord])
_CALL = msgspec.msgpack.Decoder(Message)
_input_fields = attrgetter("job", "must_succeed", "needs_result")


def enqueued(messages: Iterable[Message], at: int, *, with_calls: bool = False) -> list[FlowRecord]:
    """Return the records of members that will run, each at the version in its header. Other messages have none.

    These are new members, or retried and replayed ones whose version was raised.

    Args:
        messages: in any order.
        at: the present time, in ms since 1970.
        with_calls: the records carry the messages, because the broker stores them nowhere else. See `read_call`.
    """
    found, header, member = [], None, None
    for message in messages:
        if message.headers.get(FLOW) != header:  # most members have the same
            header, member = message.headers.get(FLOW), membership_of(message.headers)
        if member is not None:
            found.append(_open(message, member, at, with_calls))
    return found


def fanned_out(message: Message, children: Iterable[Message], at: int, *, with_calls: bool = False) -> FlowRecord:
    """Return the record of a `FannedOut`. Without `with_calls`, it follows the stored version.

    Each child becomes an input, also if the job waits for it only through other children. See `progress`.
    """
    record = _open(message, _member(message), at, with_calls)
    new = tuple(enqueued(children, at, with_calls=with_calls))
    direct = {name for name, _, _ in record.inputs}
    inputs = (*record.inputs, *((child.job, False, False) for child in new if child.job not in direct))
    version = record.version if with_calls else None
    return msgspec.structs.replace(record, version=version, inputs=inputs, children=new)


def ended(message: Message, state: End, at: int, *, result: bytes | None = None, detail: str = "") -> FlowRecord:
    """Return the record of the end of this version of a member. Pass nothing of a private job."""
    member = _member(message)
    return FlowRecord(
        message.id, member.flow, member.version + 1, state, at, result, detail, message.task or "", message.queue
    )


def following(
    job: str, state: End | Literal["ready"], at: int, *, result: bytes | None = None, detail: str = ""
) -> FlowRecord:
    """Return the record of an end, or with "ready" of a replay, that follows the stored version."""
    return FlowRecord(job, "", None, state, at, result, detail)


def read_call(data: bytes) -> Message:
    """Return the message that a record carries. Raise `ValueError` if it is invalid."""
    try:
        return _CALL.decode(data)
    except (msgspec.DecodeError, RecursionError) as error:
        raise ValueError(f"invalid call: {error}") from error


def encode(records: Sequence[FlowRecord]) -> bytes:
    """Return records as the body of one message."""
    return zlib.compress(msgspec.msgpack.encode(records), 1)


def decode(body: bytes) -> list[FlowRecord]:
    """Undo `encode`. Raise `ValueError` if the body is invalid."""
    try:
        return _RECORDS.decode(zlib.decompress(body))
    except (zlib.error, msgspec.DecodeError, RecursionError) as error:
        raise ValueError(f"invalid records: {error}") from error


def _member(message: Message) -> Membership:
    return membership_of(message.headers) or Membership(message.id, FIRST_VERSION)


def _open(message: Message, member: Membership, at: int, with_calls: bool) -> FlowRecord:
    inputs = tuple(map(_input_fields, inputs_of(message)))
    call = msgspec.msgpack.encode(message) if with_calls else None
    state: Literal["pending", "ready"] = "pending" if inputs else "ready"
    return FlowRecord(
        message.id, member.flow, member.version, state, at, call, "", message.task or "", message.queue, inputs
    )
