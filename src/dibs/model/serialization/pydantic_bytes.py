"""Finds the bytes that pydantic cannot write, or reads in another encoding than the one in which they were written.

msgspec writes bytes in base64, but each class of pydantic has its own encoding, which is UTF-8 by default. A change
that is not an encoding or a decoding is the work of a validator, and is not reported. No text shows a value.
"""

import base64
import binascii
from collections import Counter, deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

USE_BASE64 = (
    'Set ser_json_bytes="base64" and val_json_bytes="base64" in the ConfigDict of each pydantic class that contains '
    "the bytes, and annotate their field as plain bytes, with no serializer"
)
_SCALARS = frozenset((str, int, float, bool, type(None)))
_FROM_URL_SAFE = bytes.maketrans(b"-_", b"+/")
_DECODINGS = (
    bytes,
    base64.b64decode,
    lambda text: base64.b64decode(text.translate(_FROM_URL_SAFE)),
    binascii.unhexlify,
)


def find_bytes(root: Any, is_skipped: Callable[[type], bool] = lambda _: False) -> Iterator[tuple[bytes, str]]:
    """Yield the bytes in a value, each with words that name them. The skipped classes are not searched."""
    pending, seen = [(root, "the bytes")], set[int]()
    for value, name in pending:
        kind = type(value)
        if isinstance(value, bytes | bytearray | memoryview):
            yield bytes(value), name
        elif kind not in _SCALARS and not is_skipped(kind) and id(value) not in seen:
            seen.add(id(value))
            if isinstance(value, dict | list | tuple | set | frozenset | deque):
                items = [*value, *value.values()] if isinstance(value, dict) else value
                pending += [(item, name) for item in items if type(item) not in _SCALARS]
            elif hasattr(kind, "get_secret_value"):
                pending.append((value.get_secret_value(), name))
            else:
                pending += [(item, f"the bytes in {kind.__name__}.{field}") for field, item in _fields(value)]


def _fields(value: Any) -> list[tuple[str, Any]]:
    kind = type(value)
    if hasattr(kind, "model_fields"):  # reading a deprecated field as an attribute would warn
        return [*vars(value).items(), ("model_extra", getattr(value, "model_extra", None))]
    names = [field.name for field in getattr(kind, "__attrs_attrs__", ())]
    names += [*getattr(kind, "__dataclass_fields__", ()), *getattr(kind, "__struct_fields__", ())]
    stored = getattr(value, "__dict__", {}) if names else {}
    return [(name, stored[name] if name in stored else getattr(value, name, None)) for name in names]


def describe_unwritable(model: Any, error: Exception) -> str:
    """Return the cause and the fix if pydantic has failed to write a model's bytes as UTF-8, or else ""."""
    if "utf-8" in str(error):  # pydantic wraps the error of a nested value, and keeps only its text
        for data, name in find_bytes(model):
            if data.decode(errors="ignore").encode() != data:
                return f"{name} are not UTF-8 text. {USE_BASE64}"
    return ""


def describe_misread(sent: Any, received: Any) -> str:
    """Return the cause and the fix if some bytes have arrived encoded or decoded, or else ""."""
    before, after = (Counter(data for data, _ in find_bytes(value)) for value in (sent, received))
    new = after - before
    # These are written in base64. Pydantic sees them for the first time, so a validator may decode them.
    unvalidated = {data for data, _ in find_bytes(sent, lambda kind: hasattr(kind, "__pydantic_validator__"))}
    for data in before - after:
        for text in (base64.b64encode(data),) if data in unvalidated else (data, *_encodings(data)):
            for decode in _DECODINGS:
                with suppress(binascii.Error):
                    if (read := decode(text)) in new:
                        name = next(name for each, name in find_bytes(received) if each == read)
                        return f"{name} would arrive changed. {USE_BASE64}"
    return ""


def advise_on_invalid(sent: Any, error: Any) -> str:
    """Return a further sentence if the cause of an error is that pydantic has rejected the text of some bytes."""
    while error is not None and not hasattr(error, "error_count"):
        error = error.__cause__
    causes = [] if error is None else error.errors()
    inputs = [each["input"] for each in causes if isinstance(each["input"], str | bytes)]
    rejected = {each.encode() if isinstance(each, str) else each for each in inputs}
    is_coded = any(each["type"] == "base64_decode" for each in causes)  # `Base64Bytes` adds an encoding of its own
    if any(is_coded or not rejected.isdisjoint((data, *_encodings(data))) for data, _ in find_bytes(sent)):
        return f". If the bytes are valid, pydantic has read them in the wrong encoding. {USE_BASE64}"
    return ""


def _encodings(data: bytes) -> tuple[bytes, ...]:
    return base64.b64encode(data), base64.urlsafe_b64encode(data), binascii.hexlify(data)
