"""What an annotation allows at one place of a value, without its aliases and other wrappers."""

import collections.abc
import enum
import sys
import typing
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Annotated, Any, Literal

import msgspec

from dibs.model.codec import SCALARS
from dibs.model.serialization.annotation_parts import WRAPPERS, field_hints, has_fields, is_model
from dibs.model.serialization.constraints import constraints_in, has_constraints
from dibs.model.serialization.encrypted import is_secret
from dibs.model.serialization.numpy_scalars import is_numpy_scalar
from dibs.model.serialization.pydantic_values import adapter_of_list
from dibs.model.serialization.records import layout_of, origin_of
from dibs.process.lazy_property import LazyProperty
from dibs.values.classes import is_same_class
from dibs.values.columns import Column
from dibs.values.decoders import decoder_of, is_decodable, with_pydantic
from dibs.values.standard_types import LEAVES, MAPPINGS, SEQUENCES, TIMES

_QUALIFIERS = (typing.Required, typing.NotRequired, typing.ReadOnly, typing.Final)
#: The class to which a value is converted for an abstract annotation.
_CONCRETE: dict[Any, Any] = {
    getattr(collections.abc, name): kind
    for kind, names in {
        list: "Iterable Reversible Container Sized Collection Sequence MutableSequence",
        set: "Set MutableSet",
        dict: "Mapping MutableMapping",
    }.items()
    for name in names.split()
}


class Shape:
    """An annotation as a union of members. `known` has the shapes of one whole annotation, which may be recursive."""

    def __init__(self, hint: Any, known: dict[Any, Shape] | None = None) -> None:
        self.hint = hint
        self._known = {} if known is None else known
        self.members = [Member(*each, self) for each in _members(hint, ())]
        #: It allows any value.
        self.is_open = any(member.kind is Any for member in self.members)
        #: The classes whose objects need no further look.
        self.sure = frozenset(member.kind for member in self.members if member.is_sure)

    @LazyProperty
    def decoder(self) -> msgspec.json.Decoder[Any] | None:
        """See `decoder_of`."""
        return decoder_of(self.hint)

    @LazyProperty
    def has_constraints(self) -> bool:
        """See `has_constraints`."""
        return has_constraints(self.hint)

    def of(self, hint: Any) -> Shape:
        """Return the shape of another annotation."""
        try:
            return self._known.get(hint) or self._known.setdefault(hint, Shape(hint, self._known))
        except TypeError:  # an annotation need not be hashable
            return Shape(hint, self._known)

    def find_problem(self) -> str | None:
        """Return why some part of the annotation has no values that can be sent."""
        pending, seen = [self], set[str]()
        for shape in pending:
            if repr(shape.hint) not in seen and not is_decodable(with_pydantic(shape.hint)):
                seen.add(repr(shape.hint))
                for member in shape.members:
                    if not member.can_be_sent():
                        return f"type {getattr(member.kind, '__qualname__', member.kind)} has no JSON form"
                    pending += member.parts()
        return None


class Member:
    """One class of a union, with its type arguments and its constraints."""

    def __init__(self, hint: Any, metadata: tuple[Any, ...], owner: Shape) -> None:
        self.hint = Annotated[hint, *metadata] if metadata else hint
        self.kind: Any = typing.get_origin(hint) or hint
        self.args = typing.get_args(hint)
        if type(hint) is sentinel:
            self.kind, self.args = Literal, (hint,)
        self.is_typed_dict = has_fields(self.kind) and hasattr(self.kind, "__required_keys__")
        #: The class of the values that are converted for it.
        self.concrete = dict if self.is_typed_dict else _CONCRETE.get(self.kind, self.kind)
        self._owner = owner
        self._constraints = constraints_in(metadata)
        self._metas = [each for each in metadata if isinstance(each, msgspec.Meta)]
        self._parts: dict[Any, Shape] = {}
        is_leaf = self.kind in LEAVES or self.kind in SCALARS or isinstance(self.kind, enum.EnumType)
        self.is_sure = is_model(self.kind) or (is_leaf and not (self._constraints or self._metas))

    @property
    def shape(self) -> Shape:
        """The shape with only this member."""
        return self._owner.of(self.hint)

    def takes(self, kind: Any) -> bool:
        """Tell whether objects of a class arrive here without a conversion."""
        if self.kind is Literal:
            return kind in map(type, self.args)
        if kind is self.concrete or not isinstance(self.kind, type):
            return kind is self.concrete
        for family in (SEQUENCES, MAPPINGS, LEAVES):
            if self.concrete in family and (kind not in family or self.is_typed_dict):
                return False
        if self.kind in (*SCALARS, TIMES["date"]) or is_numpy_scalar(kind):  # True is no int, and a datetime no date
            return False
        with suppress(TypeError):  # a protocol may refuse the question
            if issubclass(kind, origin_of(self.kind)):
                return True
        return layout_of(kind) is not None and any(is_same_class(base, self.kind) for base in kind.__mro__)

    def converts(self, kind: Any) -> bool:
        """Tell whether a container of this class can be converted part by part."""
        if layout_of(self.kind) is None:
            return any(kind in family and self.concrete in family for family in (SEQUENCES, MAPPINGS))
        return kind in (SEQUENCES if issubclass(self.kind, tuple) else MAPPINGS)

    def part(self, place: int) -> Shape:
        """Return the shape of a type argument."""
        if place not in self._parts:
            self._parts[place] = self._owner.of(self.args[place] if place < len(self.args) else Any)
        return self._parts[place]

    def field(self, name: str, kind: Any) -> Shape:
        """Return the shape of a field of this class or of a subclass."""
        if (kind, name) not in self._parts:
            self._parts[kind, name] = self._owner.of(_fill(field_hints(kind).get(name, Any), self.kind, self.args))
        return self._parts[kind, name]

    def parts(self) -> list[Shape]:
        """Return the shapes of all parts, except those that a model or a secret answers for."""
        if has_fields(self.kind):
            names = self.kind.__annotations__ if self.is_typed_dict else getattr(layout_of(self.kind), "defaults", ())
            return [] if is_model(self.kind) else [self.field(name, self.kind) for name in names]
        is_container = self.concrete in SEQUENCES or self.concrete in MAPPINGS
        return [self.part(place) for place, each in enumerate(self.args) if is_container and each is not ...]

    def can_be_sent(self) -> bool:
        """Tell whether the class itself can. Those of its parts are not looked at."""
        kind = self.kind
        is_standard = any(self.concrete in each for each in (SCALARS, LEAVES, SEQUENCES, MAPPINGS))
        if is_standard or kind in (Any, Literal, msgspec.UnsetType):
            return True
        if has_fields(kind) or is_secret(kind) or is_decodable(with_pydantic(self.hint)):
            return True
        is_own = isinstance(kind, type) and kind.__module__ not in sys.stdlib_module_names - {"__main__"}
        return isinstance(kind, enum.EnumType) or (is_own and any(map(has_fields, type.__subclasses__(kind))))

    @LazyProperty
    def checks(self) -> list[Callable[[Column], object]]:
        """Functions that raise if an item of a column breaks a constraint."""
        checks: list[Callable[[Column], object]] = []
        if self.concrete is type(None) or layout_of(self.kind) or not isinstance(self.concrete, type):
            return checks
        if self._metas:
            bare: Any = Annotated[self.concrete, *self._metas]
            checks.append(lambda column: [msgspec.convert(item, bare) for item in column])
        if self._constraints:
            checks.append(adapter_of_list(Annotated[self.concrete, *self._constraints]).validate_python)
        return checks


def _members(hint: Any, metadata: tuple[Any, ...]) -> Iterator[tuple[Any, tuple[Any, ...]]]:
    origin, args = typing.get_origin(hint), typing.get_args(hint)
    wrapper = origin or hint
    if type(wrapper).__hash__ is None:  # such as `[int]`, which is not a type; no value has this class
        yield type(repr(hint), (), {"__module__": "builtins"}), ()
    elif origin is typing.Union or origin in _QUALIFIERS:
        for each in args:
            yield from _members(each, metadata)
    elif origin is Annotated:
        yield from _members(args[0], (*args[1:], *metadata))
    elif (attribute := WRAPPERS.get(type(wrapper).__name__)) and getattr(wrapper, attribute, None) is not None:
        yield from _members(_fill(getattr(wrapper, attribute), wrapper, args), metadata)
    elif hint is object or hint in _QUALIFIERS or isinstance(hint, typing.TypeVar | typing.ForwardRef | str):
        yield Any, ()
    elif hint not in (typing.NoReturn, typing.Never):
        yield type(None) if hint is None else str if hint is typing.LiteralString else hint, metadata


def required_keys(kind: Any) -> set[str]:
    """Return those of a TypedDict. Its own attribute misses the qualifiers of annotations that are texts."""
    required = set(kind.__required_keys__)
    for key, hint in field_hints(kind).items():
        inner = hint
        while (origin := typing.get_origin(inner)) in (Annotated, typing.ReadOnly):
            inner = typing.get_args(inner)[0]
        if origin in (typing.Required, typing.NotRequired):
            (required.add if origin is typing.Required else required.discard)(key)
    return required


def _fill(hint: Any, generic: Any, args: tuple[Any, ...]) -> Any:
    """Replace the type variables in an annotation with the arguments of a generic class or alias."""
    return fill_variables(hint, dict(zip(getattr(generic, "__parameters__", ()), args, strict=False)))


def fill_variables(hint: Any, given: dict[Any, Any]) -> Any:
    """Replace these type variables in an annotation."""
    if isinstance(hint, typing.TypeVar):
        return given.get(hint, hint)
    of_model = getattr(hint, "__pydantic_generic_metadata__", {}).get("parameters", ())
    variables = of_model if isinstance(hint, type) else getattr(hint, "__parameters__", ())
    generic: Any = hint
    return generic[tuple(given.get(each, each) for each in variables)] if given and variables else hint
