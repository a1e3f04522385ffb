"""Values as plain JSON, and back, for headers, keys and raw messages. `dibs.values` builds on it.

Never pickle, because any program can write to a queue.
"""

import datetime as dt
import math
import threading
from collections import deque
from collections.abc import Callable, Mapping, MappingView
from typing import Any

import msgspec

from dibs.errors import BadArguments, BadOption, MessageTooLarge
from dibs.model.headers import KEYWORDS, PREFIX
from dibs.model.names import CALL_THREAD
from dibs.model.serialization.conversions import is_lazy_text, refuse_value
from dibs.model.serialization.encrypted import SEND_AS_TEXT, Encrypted, has_secret, write_secret
from dibs.model.serialization.numpy_scalars import from_numpy
from dibs.model.serialization.pydantic_values import is_from_pydantic, write_model, write_value
from dibs.model.serialization.text_types import is_textual
from dibs.model.sizes import HEADER_BYTES, find_amqp_change
lazy from dibs.model.serialization.value_paths import walk

#: Values of these types come back from JSON as they were, without an annotation.
SCALARS: frozenset[type] = frozenset((str, int, float, bool, type(None)))
#: Headers with so much JSON cannot fit in any encoding. They are refused before their exact size is counted.
_HOPELESS_HEADER_BYTES = 16 * HEADER_BYTES
#: A longer range is refused, because it takes no memory until it is converted.
_LONGEST_RANGE = 1_000_000
PREPARED_CALL = "a prepared call has no JSON form. To run it and use its result, write task.prepare(...).output"
#: How pydantic writes a secret.
_STARS = b"**********"


class Unwritten:
    """The base of a placeholder for another job's result. Only `encoder_with` can write it."""

    __slots__ = ()


class CallMark:
    """Each prepared call has this class in a field, so that it cannot be encoded."""


class HasPlaceholder(BadOption):
    """A value has a placeholder. Calls and results catch this, so that other values need no search for one."""


def encode(value: Any, *, is_basic: bool = False, is_exact: bool = False) -> bytes:
    """Return a value as JSON. For a key, `is_exact` refuses a model that would change.

    `is_basic` also refuses pydantic's other types, and lazy texts.

    Raises:
        BadArguments: it has no JSON form.
        HasPlaceholder: it has a placeholder.
    """
    try:
        data = (_BASIC_ENCODER if is_basic else _EXACT_ENCODER if is_exact else ENCODER).encode(value)
        if type(value) not in (str, type(None)) and (data.find(b"null") >= 0 or data.find(_STARS) >= 0):
            _refuse_unwritten(value)
    except HasPlaceholder:
        raise
    except Exception as error:  # noqa: BLE001 -- a value's own conversion runs here, and may raise anything
        raise BadArguments(f"The value can't be written as JSON: {one_line(error)}.") from None
    return data


def _refuse_unwritten(value: Any) -> None:
    """Raise for a part that JSON has only as null or as stars."""
    for part in map(from_numpy, walk(value)):
        if isinstance(part, float) and not math.isfinite(part):
            raise TypeError("NaN and infinity have no JSON form")
        if hasattr(type(part), "get_secret_value"):
            raise refuse_value(part)


def has_placeholder(value: Any) -> bool:
    """Tell whether a value needs `encoder_with`."""
    return type(value) not in SCALARS and any(isinstance(part, Unwritten) for part in walk(value, skips=SCALARS))


def encoder_with(write: Callable[[Unwritten], str]) -> Callable[[Any], bytes]:
    """Return a function like `ENCODER.encode` that writes the text which `write` returns for each placeholder."""
    return msgspec.json.Encoder(
        enc_hook=lambda part: write(part) if isinstance(part, Unwritten) else to_json(part)
    ).encode


def find_secrets(value: Any) -> list[Encrypted]:
    """Return the secrets in a value."""
    return [part for part in walk(value, skips=SCALARS) if Encrypted in type(part).__mro__]


def decode(data: bytes) -> Any:
    """Decode JSON.

    Raises:
        BadArguments: it is nested too deeply for this interpreter.
    """
    try:
        return _ANY.decode(data)
    except RecursionError as error:
        raise BadArguments(f"The JSON cannot be read: {one_line(error)}.") from None


def encode_raw(body: Any) -> tuple[bytes, str]:
    """Return the body of a raw message and its content type: bytes as they are, a str in UTF-8, else JSON.

    Raises:
        BadArguments: it has none of these forms.
    """
    match body:
        case bytes() | bytearray() | memoryview():
            return bytes(body), "application/octet-stream"
        case str():
            try:
                return body.encode(), "text/plain"
            except UnicodeEncodeError as error:
                raise BadArguments(f"The text has no UTF-8 form: {error}. Send it as bytes.") from None
        case _ if is_lazy_text(body):
            return encode_raw(decode(encode(body)))
        case _:
            return encode(body), "application/json"


def check_headers(headers: Mapping[str, Any]) -> dict[str, Any]:
    """Return the headers with Python's values for NumPy's, if every broker can carry them.

    Raises:
        BadArguments: a name is reserved or not a str, or a value has no JSON form or is an integer over 64 bits.
        MessageTooLarge: the headers are far over their limit.
    """
    if not isinstance(headers, Mapping):
        raise BadArguments(f"The headers must be a dict such as {{'tenant': '7'}}, not {type(headers).__name__}.")
    if KEYWORDS in headers:  # they come from a stored message, and this header describes only that message's call
        headers = {name: value for name, value in headers.items() if name != KEYWORDS}
    size = 0
    for name, value in headers.items():
        if not isinstance(name, str) or not name or name.startswith(PREFIX):
            raise BadArguments(f"Header {name!r}: the name must be a non-empty str that does not begin with 'dibs-'.")
        try:
            size += len(name) + len(data := encode(value))
        except BadArguments as error:
            raise BadArguments(f"Header {name!r}: {error}") from None
        if has_secret(data) and find_secrets(value):
            raise BadArguments(f"Header {name!r}: a header cannot have a Secret. {SEND_AS_TEXT}.")
        if size > _HOPELESS_HEADER_BYTES:
            raise MessageTooLarge(
                f"The headers have over {_HOPELESS_HEADER_BYTES} bytes; at most {HEADER_BYTES} fit. Put large values "
                "into the body."
            )
        parts = [value] if type(value) in SCALARS else walk(value, skips=frozenset([str]))
        if any(isinstance(part, int) and not -(2**63) <= part < 2**64 for part in parts):
            raise BadArguments(f"Header {name!r}: an integer of over 64 bits. Send it as text.")
    return {from_numpy(name): _without_numpy(value) for name, value in headers.items()}


def _without_numpy(root: Any) -> Any:
    """Return a copy of the lists and dicts in a value. It needs no recursion, because the depth is checked later."""
    top = [root]
    pending: list[Any] = [top]
    for parent in pending:
        for key, value in parent.items() if isinstance(parent, dict) else enumerate(parent):
            if isinstance(value, dict | list | tuple):
                parent[key] = {from_numpy(k): v for k, v in value.items()} if isinstance(value, dict) else [*value]
                pending.append(parent[key])
            else:
                parent[key] = from_numpy(value)
    return top[0]


def copy_job_headers(headers: Mapping[str, Any]) -> dict[str, Any]:
    """Return a deep copy of a job's headers, as every broker will deliver them.

    Raises:
        BadArguments: a name is invalid, or a value would arrive changed.
    """
    headers = check_headers(headers)
    for name, header in headers.items():
        pending = [header]
        for value in pending:
            if isinstance(value, dict) and all(isinstance(key, str) for key in value):
                pending += value.values()
            elif isinstance(value, list):
                pending += value
            elif not isinstance(value, str | int | float | None):
                raise BadArguments(
                    f"Header {name!r}: this {type(value).__name__} is not a JSON value. Use str, int, float, bool, "
                    "None, lists, and dicts with str keys."
                )
    copied: dict[str, Any] = decode(encode(headers))
    if change := find_amqp_change(copied):
        raise BadArguments(change)
    return copied


def to_json(value: Any, *, is_basic: bool = False, is_exact: bool = False) -> Any:
    """Convert a value that msgspec does not support into one that it does."""
    if isinstance(value, Unwritten):
        raise HasPlaceholder(
            f"{value!r} is a placeholder, so it cannot be part of using(...), a header or a plain message: these "
            "must be known at the enqueue. For a key or a tag, pass it as an argument, and name that parameter in "
            "the task's unique= or tags=."
        )
    if value is CallMark:
        raise TypeError(PREPARED_CALL)
    if callable(getattr(value, "model_dump", None)) and not isinstance(value, type):
        return write_model(value, is_exact=is_basic or is_exact)
    if (builtin := from_numpy(value)) is not value:
        return builtin
    if isinstance(value, dt.datetime) and value != value:  # noqa: PLR0124 -- pandas' NaT is a datetime of the year 1
        raise TypeError("NaT has no JSON form. Use None for a missing time")
    for kind, to_builtin in _TO_BUILTIN:
        # A proxy may pose as an instance.
        if isinstance(value, kind) and (issubclass(type(value), kind) or to_builtin is list):
            return to_builtin(value)
    if is_textual(type(value)):
        return str(value)
    if is_lazy_text(value) and not is_basic:
        return _evaluate(value)
    if isinstance(value, range) and not value[_LONGEST_RANGE:]:
        return list(value)
    if is_from_pydantic(type(value)) and not (isinstance(value, type) or is_basic):
        return write_value(value)
    raise refuse_value(value)  # also an iterator, because a call is encoded more than once


def _evaluate(lazy: object) -> str:
    """Return a lazy text in the language that is active now."""
    if threading.current_thread().name == CALL_THREAD:  # Django's language follows a call only into its own threads
        raise TypeError("a lazy text would lose its language in an async call. Convert it with str()")
    text = str.__str__(str(lazy))
    if lazy and not text:
        raise TypeError("a text of ngettext_lazy still needs its number. Format it with % first")
    return text


def one_line(error: Exception) -> str:
    """Return an error's message on one line."""
    if isinstance(error, RecursionError):
        return "the value contains itself or is nested too deeply"
    return " ".join(str(error).split()).removesuffix(".") or type(error).__name__


#: Types that libraries such as pendulum subclass, and others that msgspec lacks, each with its conversion.
_TO_BUILTIN: tuple[tuple[type, Callable[[Any], Any]], ...] = (
    (str, str.__str__),
    (int, int.__int__),
    (float, float.__float__),
    (dt.datetime, dt.datetime.isoformat),
    (dt.date, dt.date.isoformat),
    (dt.time, dt.time.isoformat),
    (dt.timedelta, dt.timedelta.__pos__),
    (MappingView, list),
    (deque, list),
    (Encrypted, write_secret),
)
ENCODER = msgspec.json.Encoder(enc_hook=to_json)
_BASIC_ENCODER = msgspec.json.Encoder(enc_hook=lambda value: to_json(value, is_basic=True))
_EXACT_ENCODER = msgspec.json.Encoder(enc_hook=lambda value: to_json(value, is_exact=True))
_ANY = msgspec.json.Decoder()
