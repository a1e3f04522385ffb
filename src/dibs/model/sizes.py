"""The limits on headers and batches, which are the same on every broker. `docs/reference/limits.md` lists all limits.

Sizes are counted as AMQP counts them, so that an accepted message can move to any broker. Reading never checks.
"""

from collections.abc import Iterable, Iterator, Mapping, Sized
from itertools import islice
from typing import Any

from dibs.errors import BadOption, MessageTooLarge
from dibs.model.headers import FLOW, NEEDED, TAGS
from dibs.model.message import Message

#: The calls or ids that one method takes. It ends an endless iterator.
BATCH_ITEMS = 10_000_000
#: The sender's headers and properties together: half an AMQP frame, which leaves room for dibs' own headers.
HEADER_BYTES = 64 * 1024
#: Levels of lists and dicts in the value of a header.
HEADER_DEPTH = 64
#: A name in an AMQP table has one byte for its length.
_NAME_BYTES = 255
#: These headers have smaller limits of their own.
_SMALL = ({TAGS}, {TAGS, FLOW}, {TAGS, FLOW, NEEDED})


def check_batch[T](items: Iterable[T], what: str) -> list[T]:
    """Return the items as a list, or raise `BadOption` if there are too many."""
    if not (isinstance(items, Sized) and len(items) > BATCH_ITEMS):
        taken = list(islice(items, BATCH_ITEMS + 1))
        if len(taken) <= BATCH_ITEMS:
            return taken
    raise BadOption(f"There are more than {BATCH_ITEMS:,} {what}. Pass them in smaller batches.")


def check_headers(message: Message) -> None:
    """Raise `MessageTooLarge` if the headers are too large or nested too deeply."""
    if message.headers.keys() in _SMALL and not message.properties:
        return
    size = sum(1 + _text_bytes(value) for value in message.properties.values())
    for name, header in message.headers.items():
        size += 1 + _text_bytes(name)
        for value, depth in _walk(header):
            if depth >= HEADER_DEPTH and isinstance(value, (dict, list, tuple)):
                raise MessageTooLarge(
                    f"Header {name[:40]!r} of message {message.id} is nested more than {HEADER_DEPTH} levels deep. "
                    "Put the value into the body."
                )
            size += _own_bytes(value)
    if size > HEADER_BYTES:
        raise MessageTooLarge(
            f"Message {message.id} has {size} bytes of headers and properties; at most {HEADER_BYTES} fit. "
            "Put large values into the body."
        )


def find_amqp_change(headers: Mapping[str, Any]) -> str | None:
    """Describe the first name or number in these headers that RabbitMQ cannot carry unchanged."""
    for header, content in headers.items():
        for value, _ in _walk({header: content}):
            if isinstance(value, dict) and any(_text_bytes(name) > _NAME_BYTES for name in value):
                return f"Header {header[:40]!r} has a name or key that is cut to {_NAME_BYTES} bytes on RabbitMQ."
            if isinstance(value, int) and not -(2**63) <= value < 2**63:
                return f"Header {header[:40]!r} has an integer of over 63 bits, which becomes text on RabbitMQ."
    return None


def _walk(root: Any) -> Iterator[tuple[Any, int]]:
    """Yield every value with the number of containers around it."""
    pending = [(root, 0)]
    while pending:
        value, depth = pending.pop()
        yield value, depth
        if isinstance(value, (dict, list, tuple)):
            pending += [(item, depth + 1) for item in (value.values() if isinstance(value, dict) else value)]


def _own_bytes(value: Any) -> int:
    """Return the size of an AMQP field without the values inside it: one byte of type, then a length or a number."""
    match value:
        case None | bool():
            return 1 if value is None else 2
        case int() | float():
            return 5 if isinstance(value, int) and -(2**31) <= value < 2**31 else 9
        case dict():
            return 5 + sum(1 + _text_bytes(name) for name in value)
        case list() | tuple():
            return 5
        case _:
            return 5 + (len(value) if isinstance(value, bytes) else _text_bytes(value))


def _text_bytes(value: Any) -> int:
    return len(str(value).encode("utf-8", "replace"))
