"""Converts between a `Message` and AMQP properties and headers.

Any AMQP client can read the result, and any client's message can be decoded. Properties and headers that would take
effect again in a republished message, such as `expiration` and `CC`, travel in `dibs-original`.
"""

import logging
import operator
import re
from collections.abc import Callable
from typing import Any

import msgspec

from dibs.brokers.rabbitmq.amqp import codec
from dibs.brokers.rabbitmq.queues import fast_path
from dibs.brokers.rabbitmq.queues.fast_path import TypicalProperties
from dibs.model.checkpoints import without_mark
from dibs.model.merging import mark_replay
from dibs.model.message import DEFAULT_PRIORITY, Message, new_id
from dibs.model.sizes import HEADER_BYTES
from dibs.outcome import DeadLetter, clip_error

_log = logging.getLogger("dibs.rabbitmq")

#: The limit on properties and headers: they must fit one frame of 128 KiB, a larger one closes the whole connection.
_FRAME_BYTES = 127 * 1024

#: Properties that are carried as they are.
_CARRIED = ("content_encoding", "correlation_id", "reply_to", "app_id")
#: Properties that act: the message would expire, or be refused under another login.
_ACTING = ("expiration", "user_id", "cluster_id")
#: The counters that a quorum queue adds to a delivery.
_COUNTERS = ("x-delivery-count", "x-acquired-count")
#: Headers that act, or that are the broker's to set.
_ACTING_HEADERS = frozenset({"CC", "BCC", "x-death", *_COUNTERS})
_ACTING_PREFIXES = ("x-first-death-", "x-last-death-")
#: A delay level or a lease queue, in any namespace.
_OWN_QUEUE = re.compile(r"(?:^|\.)dibs\.(delay|lease)\.")
#: The last second that has four digits of a year.
_LAST_SECOND = 253_402_300_799


class Death(msgspec.Struct, frozen=True):
    """Why, when and where a job died."""

    reason: str
    error: str
    #: None if the dead letter does not say.
    died: int | None
    worker: str | None


class Marks(msgspec.Struct, frozen=True, kw_only=True, rename=lambda name: f"dibs-{name.replace('_', '-')}"):
    """The headers of dibs that are not optional fields of the message."""

    enqueued: int | None = None
    reason: str | None = None
    died: int | None = None
    worker: str | None = None
    put: str | None = None
    gate: dict[str, Any] | None = None
    original: dict[str, Any] = {}


def _is_time(value: Any) -> bool:
    return type(value) is int and 0 <= value <= _LAST_SECOND * 1000


def _is_duration(value: Any) -> bool:
    return type(value) in (int, float) and 0 <= value <= _LAST_SECOND


def _is_text(value: Any) -> bool:
    return isinstance(value, str)


def _is_original(value: Any) -> bool:
    return isinstance(value, dict) and isinstance(value.get("headers", {}), dict)


#: The optional fields of `Message`, each with its header and the test of the header's value. A header is written
#: only if the field differs from its default. To carry a new field, add it here.
_OPTIONAL: dict[str, tuple[str, Callable[[Any], bool]]] = {
    "attempt": ("dibs-attempt", lambda value: type(value) is int and value >= 1),
    "crashes": ("dibs-crashes", lambda value: type(value) is int and value >= 0),
    "is_suspect": ("dibs-suspect", lambda value: type(value) is bool),
    "returns": ("dibs-returns", lambda value: type(value) is int and value >= 0),
    "keep": ("dibs-keep", _is_duration),
    "is_private": ("dibs-private", lambda value: type(value) is bool),
    "due": ("dibs-due", _is_time),
    "expires": ("dibs-expires", _is_time),
    "unknown_since": ("dibs-unknown-since", _is_time),
    "error": ("dibs-error", _is_text),
}
_optional_values = operator.attrgetter(*_OPTIONAL)
_DEFAULTS = _optional_values(Message(body=b"", queue="", id=""))

#: The test for each header that this module reads. A header that fails its test counts as the sender's own.
_CHECKS: dict[str, Callable[[Any], bool]] = {
    **dict(_OPTIONAL.values()),
    "dibs-enqueued": _is_time,
    "dibs-reason": _is_text,
    "dibs-died": _is_time,
    "dibs-worker": _is_text,
    "dibs-put": _is_text,
    "dibs-gate": lambda value: isinstance(value, dict),
    "dibs-original": _is_original,
}


class Received(msgspec.Struct, frozen=True):
    """A message as it came from the broker."""

    message: Message
    marks: Marks
    #: The delivery count. None for a redelivery from a queue that does not count.
    returns: int | None
    #: Whether it was delivered before.
    is_again: bool
    #: Whether it comes out of a delay queue.
    was_delayed: bool = False

    @property
    def letter(self) -> DeadLetter:
        """The message as a dead letter."""
        return DeadLetter(
            message=without_mark(self.message),
            reason=self.marks.reason or "",
            error=self.message.error or "",
            died=self.marks.died,
            worker=self.marks.worker,
        )


def encode(
    message: Message,
    put: str,
    death: Death | None = None,
    *,
    reply_to: str | None = None,
    gate: dict[str, Any] | None = None,
) -> bytes:
    """Encode a message's properties.

    Args:
        message: its body is ignored.
        put: a nonce that identifies this publish.
        death: set for a dead letter.
        reply_to: this process's reply queue. The message's own `reply_to` wins.
        gate: the stamp of a job for the gate's queue.
    """
    has_default_options = death is None and gate is None and _optional_values(message) == _DEFAULTS
    if has_default_options and (typical := fast_path.encode(message, put, reply_to)) is not None:
        return typical
    kept, original = _split(message)
    properties = {
        "content_type": message.content_type,
        "delivery_mode": 2,
        "priority": max(0, min(message.priority, 255)),
        "message_id": message.id,
        "timestamp": None if message.enqueued is None else max(0, message.enqueued // 1000),
        "type": message.task,
        "app_id": None if message.task is None or "type" in message.properties else "dibs",
        "reply_to": reply_to,
    }
    properties |= {name: str(message.properties[name]) for name in _CARRIED if name in message.properties}
    own = _own_headers(message, put, death)
    if gate is not None:
        own["dibs-gate"] = gate
        if (priority := properties.pop("priority")) != DEFAULT_PRIORITY:  # the gate's queue must keep its order
            original["priority"] = priority
    if original:
        own["dibs-original"] = original
    data = codec.encode({**properties, "headers": {**kept, **own}})
    if len(data) > _FRAME_BYTES:
        headers = _fit(kept, own)
        text = "Headers do not fit into one AMQP frame; the largest are dropped. job=%r queue=%s headers=%r"
        _log.warning(text, message.id, message.queue, headers["dibs-left-out"])
        return codec.encode({**properties, "headers": headers})
    return data


def decode(
    data: bytes, body: bytes, queue: str, *, redelivered: bool, make_id: Callable[[], str] = new_id
) -> Received:
    """Decode a delivery from its properties (`data`) and body. Never fails. `make_id` supplies a missing id."""
    if (typical := fast_path.decode(data)) is not None:
        return _read_typical(typical, body, queue, redelivered=redelivered)
    properties = codec.decode(data)
    table = properties.get("headers") or {}
    way = _OWN_QUEUE.search(str(table.get("x-first-death-queue")))
    headers, own = _read_headers(table, is_own_death=way is not None)
    marks = msgspec.convert(own, Marks)
    enqueued, timestamp = marks.enqueued, properties.get("timestamp")
    if enqueued is None and timestamp is not None and timestamp <= _LAST_SECOND:
        enqueued = timestamp * 1000
    priority = marks.original.get("priority")
    if type(priority) is not int or not 0 <= priority <= 255:
        priority = properties.get("priority", DEFAULT_PRIORITY)
    message = Message(
        body=body,
        queue=queue,
        id=properties.get("message_id") or make_id(),
        task=properties.get("type") or None,
        content_type=properties.get("content_type"),
        headers=headers | marks.original.get("headers", {}),
        properties=_read_properties(properties, marks.original),
        priority=priority,
        enqueued=enqueued,
        **_read_optional(own),
    )
    returns: int | None = None if redelivered else 0
    if type(count := table.get("x-delivery-count")) is int:
        returns = count
    elif "x-acquired-count" in table:
        returns = 0  # RabbitMQ 4.3 omits `x-delivery-count` until a delivery has failed
    is_lease = way is not None and way[1] == "lease"
    if is_lease and returns is not None:
        # Its worker was lost, which RabbitMQ 4.3 has counted already. The count before the lease is unknown.
        returns = max(returns, 1) if "x-acquired-count" in table else returns + 1
    return Received(message, marks, returns, redelivered or is_lease, was_delayed=way is not None and not is_lease)


def _read_typical(typical: TypicalProperties, body: bytes, queue: str, *, redelivered: bool) -> Received:
    message = Message(
        body=body,
        queue=queue,
        id=typical.id,
        task=typical.task,
        content_type="application/json",
        headers=typical.headers,
        properties={} if typical.reply_to is None else {"reply_to": typical.reply_to},
        priority=typical.priority,
        enqueued=typical.timestamp * 1000 if typical.enqueued is None else typical.enqueued,
    )
    returns = typical.returns if typical.returns is not None else None if redelivered else 0
    return Received(message, Marks(put=typical.put, enqueued=typical.enqueued), returns, redelivered)


def without_history(message: Message, since: int) -> Message:
    """Reset a dead message for a replay. It counts as waiting from `since`, in ms since 1970."""
    message = mark_replay(message)
    headers = {name: value for name, value in message.headers.items() if name in {"CC", "BCC"} or not _acts(name)}
    return msgspec.structs.replace(
        message,
        headers=headers,
        attempt=1,
        crashes=0,
        is_suspect=False,
        returns=0,
        error=None,
        unknown_since=None,
        due=since,
        expires=None,
    )


def _acts(name: str) -> bool:
    return name in _ACTING_HEADERS or name.startswith(_ACTING_PREFIXES)


def _split(message: Message) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the headers that can be published unchanged, and the content of `dibs-original`."""
    kept: dict[str, Any] = {}
    acting: dict[str, Any] = {}
    for name, value in message.headers.items():
        if _acts(name):
            acting[name] = value
        elif name not in _CHECKS or not _CHECKS[name](value):
            kept[name] = value
    original: dict[str, Any] = {name: message.properties[name] for name in _ACTING if name in message.properties}
    if acting:
        original["headers"] = acting
    return kept, original


def _own_headers(message: Message, put: str, death: Death | None) -> dict[str, Any]:
    headers: dict[str, Any] = {"dibs-put": put}
    if (enqueued := fast_path.enqueued_header(message)) is not None:
        headers["dibs-enqueued"] = enqueued
    for (header, _), value, default in zip(_OPTIONAL.values(), _optional_values(message), _DEFAULTS, strict=True):
        if value != default:
            headers[header] = _to_header(value, default)
    if death is not None:
        headers |= {"dibs-reason": death.reason, "dibs-error": death.error}
        said = {"dibs-died": death.died, "dibs-worker": death.worker}
        headers |= {name: value for name, value in said.items() if value is not None}
    return headers


def _to_header(value: Any, default: Any) -> Any:
    if isinstance(default, bool):
        return bool(value)
    return int(value) if isinstance(default, float) and value == int(value) else value


def _fit(kept: dict[str, Any], own: dict[str, Any]) -> dict[str, Any]:
    """Merge the headers, dropping and listing the sender's largest so that all fit one frame.

    Only another client's message can be this large.
    """
    headers = {**kept, **own}
    sizes = {name: len(codec.encode({"headers": {name: value}})) for name, value in headers.items()}
    total, left_out = sum(sizes.values()), dict[str, None]()  # a set that keeps their order
    for name in sorted(sizes, key=lambda name: -sizes[name]):
        if total <= HEADER_BYTES:
            break
        if name not in own or name == "dibs-original":
            total -= sizes[name]
            left_out[name] = None
    fitting = {name: value for name, value in headers.items() if name not in left_out}
    return fitting | {"dibs-left-out": [name[:100] for name in left_out][:100]}


def _read_headers(headers: dict[str, Any], *, is_own_death: bool) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the sender's headers and dibs' own. Drop the death headers added by delay and lease queues."""
    marks = {name: value for name, value in headers.items() if name in _CHECKS and _CHECKS[name](value)}
    kept = {
        name: value
        for name, value in headers.items()
        if name not in marks and name not in _COUNTERS and not (is_own_death and _acts(name))
    }
    return kept, marks


def _read_optional(own: dict[str, Any]) -> dict[str, Any]:
    values = {field: own[header] for field, (header, _) in _OPTIONAL.items() if header in own}
    if "error" in values:
        values["error"] = clip_error(values["error"])
    if "keep" in values:
        values["keep"] = float(values["keep"])
    return values


def _read_properties(properties: dict[str, Any], original: dict[str, Any]) -> dict[str, Any]:
    carried = {name: properties[name] for name in (*_CARRIED, *_ACTING) if name in properties}
    if carried.get("app_id") == "dibs":
        del carried["app_id"]
    elif properties.get("type"):
        carried["type"] = properties["type"]  # set by another program, so it may not be a task name
    return carried | {name: str(original[name]) for name in _ACTING if name in original}
