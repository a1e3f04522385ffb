"""Encodes and decodes the properties of a typical job in a quarter of the general codec's time.

A typical job is JSON and has no headers or optional fields. The bytes are identical to the general codec's. For any
other message these functions return None.
"""

import struct
from typing import Any, NamedTuple

from dibs.model.headers import TAGS
from dibs.model.message import Message, is_its_own

_CONTENT_TYPE = "application/json"
#: The flags (content type, headers, delivery mode, priority, message id, timestamp, type, app id; and a second form
#: with reply-to), and the content type.
_BEGIN = b"\xb8\xe8\x10application/json"
_BEGIN_ANSWERED = b"\xba\xe8\x10application/json"
_TABLE = len(_BEGIN)
#: The header that every job has, with its type, and the header that quorum queues add.
_PUT = b"\x08dibs-putS"
_RETURNS = b"\x10x-delivery-countl"
#: The enqueue time in ms. See `enqueued_header`.
_ENQUEUED = b"\x0ddibs-enqueuedl"
#: Precedes the other headers of a job with tags.
_TAGS = b"\x09dibs-tagsF"
_END = b"\x04dibs"

_SIZE = struct.Struct(">I")
_TYPE_AND_SIZE = struct.Struct(">cI")
_LONG = struct.Struct(">q")
_TIME = struct.Struct(">Q")
#: The last second of the year 9999.
_MOST_SECONDS = 253_402_300_799
_SHORT = 255


class TypicalProperties(NamedTuple):
    """The properties of a typical job."""

    put: str
    priority: int
    id: str
    #: In seconds since 1970.
    timestamp: int
    #: The same in ms, if present.
    enqueued: int | None
    task: str
    reply_to: str | None
    #: The server's delivery count, if present.
    returns: int | None
    headers: dict[str, Any]


def encode(message: Message, put: str, reply_to: str | None) -> bytes | None:
    """Encode a message's properties, or return None. The caller must check that no optional field is set."""
    if (
        message.headers
        or message.properties
        or message.task is None
        or message.content_type != _CONTENT_TYPE
        or message.enqueued is None
        or not 0 <= message.priority <= _SHORT
        or message.enqueued < 0
    ):
        return None
    try:
        nonce, job, task = put.encode(), message.id.encode(), message.task.encode()
        answered = b"" if reply_to is None else reply_to.encode()
        enqueued = enqueued_header(message)
        exactly = b"" if enqueued is None else _ENQUEUED + _LONG.pack(enqueued)
        return b"".join(
            (
                _BEGIN if reply_to is None else _BEGIN_ANSWERED,
                _SIZE.pack(len(_PUT) + 4 + len(nonce) + len(exactly)),
                _PUT,
                _SIZE.pack(len(nonce)),
                nonce,
                exactly,
                bytes((2, message.priority)),
                b"" if reply_to is None else bytes((len(answered),)),
                answered,
                bytes((len(job),)),
                job,
                _TIME.pack(message.enqueued // 1000),
                bytes((len(task),)),
                task,
                _END,
            )
        )
    except UnicodeEncodeError, ValueError:
        return None  # a text is too long or is not valid Unicode


def decode(data: bytes) -> TypicalProperties | None:
    """Decode the properties of a typical job, or return None."""
    is_answered = data.startswith(_BEGIN_ANSWERED)
    if not (is_answered or data.startswith(_BEGIN)):
        return None
    try:
        start = _TABLE + 4
        table_end = start + _SIZE.unpack_from(data, _TABLE)[0]
        headers = {}
        if data.startswith(_TAGS, start):
            headers[TAGS], start = _decode_tags(data, start + len(_TAGS))
        if not data.startswith(_PUT, start):
            return None
        start += len(_PUT)
        end = start + 4 + _SIZE.unpack_from(data, start)[0]
        put, enqueued, returns = data[start + 4 : end].decode(), None, None
        if data.startswith(_ENQUEUED, end):
            end += len(_ENQUEUED) + 8
            enqueued = _LONG.unpack_from(data, end - 8)[0]
        if end != table_end:
            if end + len(_RETURNS) + 8 != table_end or not data.startswith(_RETURNS, end):
                return None
            returns = _LONG.unpack_from(data, end + len(_RETURNS))[0]
        priority, place, reply_to = data[table_end + 1], table_end + 2, None
        if is_answered:
            end = place + 1 + data[place]
            reply_to, place = data[place + 1 : end].decode(), end
        end = place + 1 + data[place]
        job = data[place + 1 : end].decode()
        timestamp = _TIME.unpack_from(data, end)[0]
        place = end + 8
        end = place + 1 + data[place]
        task = data[place + 1 : end].decode()
    except struct.error, IndexError, ValueError:
        return None
    if data[end:] != _END or not job or not task or timestamp > _MOST_SECONDS:
        return None
    if enqueued is not None and not 0 <= enqueued <= _MOST_SECONDS * 1000:
        return None
    return TypicalProperties(put, priority, job, timestamp, enqueued, task, reply_to, returns, headers)


def _decode_tags(data: bytes, start: int) -> tuple[dict[str, str], int]:
    """Return a table of texts and its end. Raises `ValueError` for any other table."""
    tags, place = {}, start + 4
    end = place + _SIZE.unpack_from(data, start)[0]
    while place < end:
        name_end = place + 1 + data[place]
        kind, size = _TYPE_AND_SIZE.unpack_from(data, name_end)
        if kind != b"S":
            raise ValueError(kind)
        name, place = data[place + 1 : name_end].decode(), name_end + 5 + size
        tags[name] = data[name_end + 5 : place].decode()
    return tags, end


def enqueued_header(message: Message) -> int | None:
    """Return the enqueue time in ms if it is needed to tell the job from an earlier one with the same id."""
    at = message.enqueued
    if at is None or at % 1000 == 0 or is_its_own(message.id, at):
        return None
    return at if 0 <= at <= _MOST_SECONDS * 1000 else None
