"""The properties of a received message, byte for byte. Decoding and encoding them would change the headers' types."""

import struct
from collections.abc import Mapping
from typing import Any

from dibs.brokers.rabbitmq.amqp import codec
from dibs.brokers.rabbitmq.queues.topology import HIGH_PRIORITY

# The flags of properties. Those without a fixed size, except for the headers, are short strings.
_HEADERS, _PRIORITY, _USER_ID = 1 << 13, 1 << 11, 1 << 4
_FIXED_BYTES = {1 << 12: 1, _PRIORITY: 1, 1 << 6: 8}
_FLAGS = [1 << bit for bit in range(15, 1, -1)]
#: Headers that the server sets for one delivery.
_COUNTERS = (b"x-delivery-count", b"x-acquired-count")


def copy_of(data: bytes, *, bcc: str | None = None, lowers_priority: bool = False) -> bytes:
    """Return the properties with which a message can be published again, to one queue and under any login.

    The delivery counters are removed. `user_id`, `CC` and `BCC` move into `dibs-original`, where `wire` reads them.

    Args:
        data: the properties as they were received.
        bcc: an additional routing key, which the server removes from the message.
        lowers_priority: a high priority moves into `dibs-original` too.
    """
    properties = _split_properties(data)
    headers = _split_table(properties.get(_HEADERS, b"")[4:])
    for name in _COUNTERS:
        headers.pop(name, None)
    routing = {name.decode(): _read(headers.pop(name)) for name in (b"CC", b"BCC") if name in headers}
    user = properties.pop(_USER_ID, None)
    is_lowered = lowers_priority and properties.get(_PRIORITY, b"\0")[0] >= HIGH_PRIORITY
    if routing or user or is_lowered:
        original = _as_table(_read(headers.get(b"dibs-original", b"V")))
        if user:
            original["user_id"] = user[1:].decode("utf-8", "backslashreplace")
        if routing:
            original["headers"] = _as_table(original.get("headers")) | routing
        if is_lowered:
            original["priority"] = properties.pop(_PRIORITY)[0]
        headers |= _encode({"dibs-original": original})
    if bcc is not None:
        headers |= _encode({"BCC": [bcc]})
    table = b"".join(bytes([len(name)]) + name + value for name, value in headers.items())
    properties[_HEADERS] = struct.pack(">I", len(table)) + table
    return struct.pack(">H", sum(properties)) + b"".join(properties.get(flag, b"") for flag in _FLAGS)


def _split_properties(data: bytes) -> dict[int, bytes]:
    flags, offset = int.from_bytes(data[:2]), 2
    properties = {}
    for flag in _FLAGS:
        if flags & flag:
            if flag == _HEADERS:
                size = 4 + int.from_bytes(data[offset : offset + 4])
            else:
                size = _FIXED_BYTES.get(flag, 1 + data[offset])
            properties[flag] = data[offset : offset + size]
            offset += size
    return properties


def _split_table(table: bytes) -> dict[bytes, bytes]:
    """Return the encoded values by name. The server has parsed the table, so it is well-formed."""
    values, offset = {}, 0
    while offset < len(table):
        start = offset + 1 + table[offset]
        _, end = codec.decode_value(table, start, 0)
        values[table[offset + 1 : start]] = table[start:end]
        offset = end
    return values


def _read(value: bytes) -> Any:
    return codec.decode_value(value, 0, 0)[0]


def _as_table(value: Any) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}


def _encode(headers: Mapping[str, Any]) -> dict[bytes, bytes]:
    return _split_table(_split_properties(codec.encode({"headers": headers}))[_HEADERS][4:])
