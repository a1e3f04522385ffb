"""The classes that a fix may name: those of an annotation, their subclasses, enums and Python's named tuples.

Any program can write to a queue. So a stored name imports nothing, and selects no other class.
"""

import enum
import sys
import typing
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from dibs.model.names import MAIN
from dibs.model.serialization.annotation_parts import has_fields, parts_of
from dibs.model.serialization.records import origin_of
from dibs.process.lazy_property import LazyProperty


class Classes:
    """Finds classes by name. `more` returns further annotations, which count if the first one lacks a name."""

    def __init__(self, hint: Any, more: Callable[[], Iterable[Any]]) -> None:
        self._hint = hint
        self._more = more
        self._found: dict[str, Any] = {}
        #: The number of the further annotations, and what they name.
        self._elsewhere: tuple[int, dict[Any, Any]] = 0, {}

    @LazyProperty
    def named(self) -> dict[Any, Any]:
        """Each class or sentinel in the annotation, with the annotation that decodes it."""
        return _named_in([self._hint])

    def has(self, kind: Any) -> bool:
        """Tell whether a reader with the same annotation finds this class by its name."""
        name = name_of(kind)
        if self._found.get(name) is not kind:
            found = _search(name, self.named)
            if found is not kind:
                return found is not None and name_of(found) != name and is_same_class(found, kind)
            self._found[name] = found
        return True

    def find(self, name: str) -> tuple[Any, Any] | None:
        """Return a class and the annotation that decodes it."""
        if (kind := self._found.get(name) or _search(name, self.named)) is not None:
            self._found[name] = kind
            return kind, self.named.get(kind, kind)
        if len(hints := list(self._more())) != self._elsewhere[0]:
            self._elsewhere = len(hints), _named_in(hints)
        named = self._elsewhere[1]
        kind = _search(name, named, may_have_moved=False)
        return None if kind is None else (kind, named.get(kind, kind))


def name_of(kind: Any) -> str:
    """Return the name of a class or a sentinel in a fix."""
    return f"{kind.__module__}:{getattr(kind, '__qualname__', kind.__name__)}"


def is_same_class(first: Any, second: Any) -> bool:
    """Tell whether two classes differ at most in their type arguments, or in the import that has defined them."""
    return first is second or _is_same_name(name_of(origin_of(first)), name_of(origin_of(second)))


def _is_same_name(first: str, second: str) -> bool:
    """A script has its own name in the processes that import it."""
    (module, _, name), (other_module, _, other_name) = first.partition(":"), second.partition(":")
    return name == other_name and (module == other_module or module in MAIN or other_module in MAIN)


def _named_in(hints: list[Any]) -> dict[Any, Any]:
    named: dict[Any, Any] = {}
    for part in (part for hint in hints for part in parts_of(hint, has_fields)):
        inner = part.__origin__ if typing.get_origin(part) is typing.Annotated else part
        kind = typing.get_origin(inner) or inner
        if type(kind) is sentinel or (isinstance(kind, type) and (has_fields(kind) or not _is_in_python(kind))):
            named.setdefault(kind, kind if has_fields(kind) else part)
            named.setdefault(origin_of(kind), origin_of(kind))
    return named


def _is_in_python(kind: type) -> bool:
    return kind.__module__.partition(".")[0] in sys.stdlib_module_names and kind.__module__ not in MAIN


def _search(name: str, named: dict[Any, Any], *, may_have_moved: bool = True) -> Any:
    similar = None
    for kind in _candidates(named):
        if (own := name_of(kind)) == name:
            return kind
        is_moved = may_have_moved and kind in named and own.partition(":")[2] == name.partition(":")[2]
        if similar is None and (is_moved or _is_same_name(own, name)):
            similar = kind
    return similar


def _candidates(named: dict[Any, Any]) -> Iterator[Any]:
    standard = [
        kind for kind in tuple.__subclasses__() if _is_in_python(kind) and has_fields(kind)
    ]  # as of `urlparse`
    pending, seen = [*named, enum.Enum, *standard], set[int]()
    for kind in pending:
        if id(kind) not in seen:
            seen.add(id(kind))
            yield kind
            if isinstance(kind, type):
                pending += reversed(type.__subclasses__(kind))  # the newest first, as after a reload
                pending += _named_in([kind]) if kind not in named and has_fields(kind) else ()
