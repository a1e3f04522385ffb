"""The parts of a value, and their paths for messages, such as `order.lines[3]['price']`."""

from collections import deque
from collections.abc import Iterable, Iterator, MappingView
from typing import Any

from dibs.model.serialization.conversions import is_job, is_prepared
from dibs.model.serialization.records import OTHERS, layout_of

#: The steps from a value to one of its parts: ("field", name), ("index", number) or ("key", key).
_Step = tuple[str, Any]

#: A longer path is shown without its middle.
_SHOWN_STEPS = 12
#: The most parts that the search for a path looks at.
_MOST_PARTS = 100_000
_WITHOUT_PARTS: frozenset[type] = frozenset((str, int, bool, type(None)))
_MAPPINGS, _SEQUENCES = (dict, frozendict), (list, tuple, set, frozenset, deque, MappingView)


def walk(root: Any, *, skips: frozenset[type] = _WITHOUT_PARTS) -> Iterator[Any]:
    """Yield a value and all its parts and keys, each once, except those of the classes in `skips`."""
    pending, seen = [root], set[int]()
    for value in pending:
        if type(value) not in skips and id(value) not in seen:
            seen.add(id(value))
            yield value
            parts: Iterable[Any]
            if issubclass(type(value), _MAPPINGS):
                parts = [*value, *value.values()]
            else:
                parts = value if issubclass(type(value), _SEQUENCES) else [part for _, part in _parts(value)]
            if not skips.issuperset(map(type, parts)):
                pending += parts


def find_path(name: str, root: Any, part: Any, *, hides_keys: bool) -> str:
    """Return the Python expression for a part of a value, or "". Keys are data, so a private job's are hidden."""
    pending: list[tuple[tuple[_Step, ...], Any]] = [((), root)]
    found, seen = list[tuple[_Step, ...]](), set[int]()
    for path, value in pending:
        if value is part:
            found.append(path)
        elif id(value) not in seen and len(pending) < _MOST_PARTS:
            seen.add(id(value))
            pending += (((*path, step), each) for step, each in _parts(value))
    is_clear = len(found) == 1 or (found and type(part) not in _WITHOUT_PARTS)  # equal numbers are one object
    steps = [_format(*step, hides_keys=hides_keys) for step in found[0]] if is_clear else []
    if len(steps) > _SHOWN_STEPS:
        steps[_SHOWN_STEPS // 2 : -_SHOWN_STEPS // 2] = "…"
    return name + "".join(steps) if steps else ""


def _format(kind: str, step: Any, *, hides_keys: bool) -> str:
    if kind != "key":
        return f".{step}" if kind == "field" else f"[{step}]"
    is_shown = not hides_keys and (type(step) is str or (type(step) is int and step.bit_length() < 128))
    return f"[{step!r:.60}]" if is_shown else "[…]"


def _parts(value: Any) -> list[tuple[_Step, Any]]:
    kind: Any = type(value)  # `isinstance` would evaluate a lazy proxy
    if issubclass(kind, _MAPPINGS):
        return [(("key", key), item) for key, item in value.items()]
    if (layout := layout_of(kind)) is None:
        return [(("index", index), item) for index, item in enumerate(value if issubclass(kind, _SEQUENCES) else ())]
    if is_job(value) or is_prepared(value):  # their fields are private
        return []
    fields = [(("field", name), layout.read([value], name)[0]) for name in layout.defaults]
    return fields + _parts(layout.read([value], OTHERS)[0])
