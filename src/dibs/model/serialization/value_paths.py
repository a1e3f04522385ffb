"""The parts of a value, and their paths for messages, such as `order.lines[3]['price']`."""

import contextlib
from collections.abc import Iterator
from typing import Any
lazy import dataclasses

import msgspec

from dibs.errors import BadArguments
from dibs.model import codec
from dibs.model.serialization.conversions import is_job

#: The steps from a value to one of its parts: ("field", name), ("index", number) or ("key", key).
Path = tuple[tuple[str, Any], ...]

#: A longer path is shown without its middle.
_SHOWN_STEPS = 12
#: The most parts and levels that the search for values without a JSON form looks at.
_MOST_PARTS, _MOST_LEVELS = 100_000, 100


def format_path(root: str, path: Path, *, hides_keys: bool) -> str:
    """Return a path as a Python expression. Keys are data, so those of a private job are hidden."""
    steps = []
    for kind, step in path:
        if kind == "key":
            is_shown = not hides_keys and (type(step) is str or (type(step) is int and step.bit_length() < 128))
            steps.append(f"[{step!r:.60}]" if is_shown else "[…]")
        else:
            steps.append(f".{step}" if kind == "field" else f"[{step}]")
    if len(steps) > _SHOWN_STEPS:
        steps[_SHOWN_STEPS // 2 : -_SHOWN_STEPS // 2] = "…"
    return root + "".join(steps)


def field_names(kind: Any) -> tuple[str, ...] | None:
    """Return the fields of a Struct, a dataclass, an attrs class or a pydantic model; None for another class."""
    if issubclass(kind, msgspec.Struct):
        return tuple(kind.__struct_fields__)
    if hasattr(kind, "__dataclass_fields__"):
        return tuple(field.name for field in dataclasses.fields(kind))
    if (fields := getattr(kind, "__attrs_attrs__", None)) is not None:
        return tuple(field.name for field in fields)
    return tuple(getattr(kind, "model_fields", ())) if hasattr(kind, "model_dump") else None


def find_unwritable(root: Any) -> Iterator[tuple[Path, Any]]:
    """Yield the innermost parts of a value that have no JSON form, in order."""
    pending: list[tuple[Path, Any]] = [((), root)]
    seen: dict[int, Any] = {}  # it keeps the values alive, so that no id is used again
    while pending and len(seen) < _MOST_PARTS:
        path, value = pending.pop()
        if id(value) in seen or len(path) > _MOST_LEVELS:
            continue
        seen[id(value)] = value
        try:
            codec.encode(value)
        except BadArguments:
            parts: list[tuple[Path, Any]] = []
            with contextlib.suppress(Exception):  # a class of the user's may raise anything; then it is the culprit
                parts = [((*path, step), part) for step, part in _parts(value) if type(part) not in (str, int)]
            pending += reversed(parts)
            if not parts:
                yield path, value


def _parts(value: Any) -> list[tuple[Any, Any]]:
    if isinstance(value, dict):
        return [(("key", key), item) for key, item in value.items()]
    if isinstance(value, list | tuple | set | frozenset):
        return [(("index", index), item) for index, item in enumerate(value)]
    if hasattr(value, "model_dump") or is_job(value):  # a model names its own field, and a job's are private
        return []
    fields = [(("field", name), getattr(value, name, None)) for name in field_names(type(value)) or ()]
    return [] if any(part is codec.CallMark for _, part in fields) else fields
