"""Draws annotations, and values that fit them. Many of the values have the same JSON, or none."""

import dataclasses
import datetime as dt
import enum
import random
import uuid
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Mapping, Sequence
from decimal import Decimal
from fractions import Fraction
from ipaddress import IPv4Address, IPv6Network
from pathlib import Path, PureWindowsPath
from typing import Annotated, Any, Literal, NamedTuple, NewType, NotRequired, TypedDict, Union
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic

Color = enum.StrEnum("Color", "red green")
Level = enum.IntEnum("Level", "low high")
Right = enum.Flag("Right", "read write")
Corner = enum.Enum("Corner", {"origin": (0, 0), "far": (1, 1)})
#: Berlin has this time twice.
TWICE = dt.datetime(2030, 10, 27, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"))
_ZONES = [None, dt.UTC, dt.timezone(dt.timedelta(hours=-3, minutes=-30)), ZoneInfo("UTC"), TWICE.tzinfo]
_MOMENTS = [TWICE.replace(tzinfo=zone, fold=fold) for zone in _ZONES for fold in (0, 1)]
LEAVES = {
    type(None): [None],
    bool: [True, False],
    int: [0, 1, -7, 2**53 + 1, 2**70],
    float: [1.0, 1.5, -0.0, 1e300, float("nan"), float("inf"), float("-inf")],
    str: ["", "1", "1.5", "red", "null", "abcd", "2030-10-27", "ü\0", "half \ud83d", "\ud83d\ude00"],
    bytes: [b"", b"red", b"\xfb\xff"],
    bytearray: [bytearray(b"\xff")],
    complex: [1.5j],
    Decimal: [Decimal(text) for text in ("1", "1.50", "1E+3", "-0", "Infinity", "NaN")],
    Fraction: [Fraction(1, 3), Fraction(2)],
    uuid.UUID: [uuid.UUID(int=7)],
    dt.date: [TWICE.date(), dt.date.min],
    dt.datetime: [*_MOMENTS, TWICE.replace(year=1890, microsecond=1)],
    dt.time: [moment.timetz() for moment in _MOMENTS],
    dt.timedelta: [dt.timedelta(0), dt.timedelta(days=-400, microseconds=1)],
    range: [range(3), range(9, 0, -2), range(0)],
    Path: [Path("a/b"), Path()],
    PureWindowsPath: [PureWindowsPath("C:/a")],
    IPv4Address: [IPv4Address("192.0.2.1")],
    IPv6Network: [IPv6Network("2001:db8::/32")],
    Color: list(Color),
    Level: list(Level),
    Right: [Right(0), Right.read, Right.read | Right.write],
    Corner: list(Corner),
    Literal["red", 1]: ["red", 1],
}
_SETTINGS = [
    *({}, {}, {"strict": True}, {"frozen": True}, {"use_enum_values": True}, {"str_to_upper": True}),
    *({"ser_json_inf_nan": "constants"}, {"ser_json_timedelta": "float"}, {"ser_json_bytes": "base64"}),
    {"arbitrary_types_allowed": True},
]
_COMMON = [int, float, str, bytes, Decimal, dt.datetime]


type Same[T] = T


@dataclasses.dataclass
class Tree[T]:
    value: T
    children: list[Tree[T]] = dataclasses.field(default_factory=list)


class Slot[T](msgspec.Struct):
    value: T | msgspec.UnsetType = msgspec.UNSET


class Page[T](pydantic.BaseModel):
    items: list[T]
    id: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)


class Drawn(NamedTuple):
    hint: Any
    #: Returns a new value for the annotation.
    make: Callable[[], Any]


class Generator(random.Random):
    """Without `has_classes`, the values have only standard types and enums, which need no annotation."""

    def __init__(self, seed, *, has_classes=True):
        super().__init__(seed)
        self._has_classes = has_classes

    def draw(self, depth):
        if depth <= 0:
            return self.leaf()
        ways = [self.leaf, self.sequence, self.sequence, self.mapping, self.union, self.unannotated]
        classes = [self.record, self.record, self.model, self.model, self.generic]
        return self.choice([*ways, self.renamed, *classes * self._has_classes])(depth - 1)

    def leaf(self, _depth=0):
        hint = self.choice(self.choice([_COMMON, list(LEAVES)]))
        return Drawn(hint, lambda: self.choice(LEAVES[hint]))

    def hashable(self):
        first, second = self.leaf(), self.leaf()
        if bytearray in (first.hint, second.hint):
            return self.hashable()
        pair = Drawn(tuple[first.hint, second.hint], lambda: (first.make(), second.make()))
        return self.choice([first, first, pair, self._join([first, second]), Drawn(Any, first.make)])

    def _many(self, drawn):
        return [drawn.make() for _ in range(self.choice([0, 1, 2, 2, 3, 6]))]

    def sequence(self, depth):
        item, other, key = self.draw(depth), self.leaf(), self.hashable()
        return self.choice(
            [
                *[Drawn(list[item.hint], lambda: self._many(item))] * 3,
                Drawn(tuple[item.hint, ...], lambda: tuple(self._many(item))),
                Drawn(tuple[other.hint, item.hint], lambda: (other.make(), item.make())),
                Drawn(Sequence[item.hint], lambda: self.choice([list, tuple])(self._many(item))),
                Drawn(deque[item.hint], lambda: deque(self._many(item), self.choice([None, 9]))),
                Drawn(set[key.hint], lambda: set(self._many(key))),
                Drawn(frozenset[key.hint], lambda: frozenset(self._many(key))),
            ]
        )

    def mapping(self, depth):
        key, item = self.choice([Drawn(str, lambda: self.choice("abc")), self.hashable()]), self.draw(depth)
        makers = {dict: dict, OrderedDict: OrderedDict, frozendict: frozendict}
        makers[defaultdict] = lambda entries: defaultdict(self.choice([None, list, int]), entries)
        kind = self.choice([dict, dict, Mapping, Counter, *makers])
        if kind is Counter:
            return Drawn(Counter[key.hint], lambda: Counter(self._many(key)))

        def make():
            maker = makers.get(kind) or self.choice(list(makers.values()))
            return maker({each: item.make() for each in self._many(key)})

        return Drawn(kind[key.hint, item.hint], make)

    def union(self, depth):
        nothing = Drawn(None, lambda: None)
        return self._join([self.draw(depth), self.choice([nothing, self.draw(depth)])])

    def _join(self, members):
        self.shuffle(members)
        return Drawn(Union[*(each.hint for each in members)], lambda: self.choice(members).make())

    def unannotated(self, depth):
        standard = Generator(self.random(), has_classes=False)
        mixed = standard.union(depth + 1)
        bare = [Drawn(list, lambda: self._many(mixed)), Drawn(dict, lambda: {"a": mixed.make()})]
        return self.choice([Drawn(Any, mixed.make), Drawn(object, mixed.make), *bare])

    def renamed(self, depth):
        hint, make = self.draw(depth)
        return Drawn(self.choice([Annotated[hint, "note"], Same[hint], NewType("Other", hint)]), make)

    def generic(self, depth):
        item = self.draw(depth)
        makers = {
            Tree: lambda: Tree(item.make(), [Tree(each) for each in self._many(item)]),
            Slot: lambda: self.choice([Slot(), Slot(item.make())]),
            Page: lambda: Page[item.hint].model_construct(items=self._many(item)),
            pydantic.RootModel: lambda: pydantic.RootModel[item.hint].model_construct(item.make()),
        }
        kind = self.choice(list(makers))
        try:
            return Drawn(kind[item.hint], makers[kind])
        except pydantic.PydanticUserError:  # pydantic lacks a type
            return item

    def _name(self):
        return f"Class{self.getrandbits(48)}"

    def record(self, depth):
        first, second, name = self.draw(depth), self.leaf(), self._name()
        required, fields = ("first_part", first.hint), [("first_part", first.hint), ("b", second.hint | None, None)]
        options = self.choice([{}, {"frozen": True}, {"slots": True}])
        of_struct = self.choice(
            [{}, {"tag": True}, {"rename": "camel"}, {"array_like": True}, {"omit_defaults": True}]
        )
        of_attrs = {"first_part": attrs.field(type=first.hint), "b": attrs.field(type=fields[1][1], default=None)}
        match self.randrange(6):
            case 0:
                kind = TypedDict(name, {"first_part": first.hint, "b": NotRequired[second.hint]})  # noqa: UP013
                kinds = [kind]
            case 1:
                kind = NamedTuple(name, [required, ("b", second.hint)])
                return Drawn(kind, lambda: kind(first.make(), second.make()))
            case 2:
                kind = attrs.make_class(name, of_attrs, **options)
                kind.__annotations__ = {field: hint for field, hint, *_ in fields}
                kinds = [kind]
            case 3:
                kind = msgspec.defstruct(name, fields, **of_struct)
                kinds = [kind, kind, msgspec.defstruct(f"Sub{name}", [("c", int, 1)], bases=(kind,))]
            case _:
                kind = dataclasses.make_dataclass(name, fields, **options)
                kinds = [
                    kind,
                    kind,
                    dataclasses.make_dataclass(f"Sub{name}", [("c", int, 1)], bases=(kind,), **options),
                ]
        return Drawn(
            kind, lambda: self.choice(kinds)(first_part=first.make(), **self.choice([{}, {"b": second.make()}]))
        )

    def model(self, depth):
        first, second, name = self.draw(depth), self.leaf(), self._name()
        alias, extra = self.choice([None, None, "firstPart"]), self.choice(["ignore", "allow", "forbid"])
        fields = {"first_part": (first.hint, pydantic.Field(alias=alias)), "b": (second.hint | None, None)}
        try:
            kind = pydantic.create_model(name, __config__={"extra": extra} | self.choice(_SETTINGS), **fields)
        except pydantic.PydanticUserError:  # pydantic lacks a type
            return first
        kinds = [kind, kind, pydantic.create_model(f"Sub{name}", __base__=kind, c=(int, 1))]
        undeclared = Generator(self.random(), has_classes=False).draw(1)

        def make():
            given = {alias or "first_part": first.make()} | self.choice([{}, {"b": None}, {"b": second.make()}])
            given |= self.choice([{}, {"more": undeclared.make()}]) if extra == "allow" else {}
            chosen = self.choice(kinds)
            if self.random() < 0.3:  # as an SDK builds a model from an answer that it does not know yet
                return chosen.model_construct(**given | self.choice([{}, {"b": "unlisted"}]))
            try:
                return chosen(**given)
            except pydantic.ValidationError, TypeError:  # pydantic refuses some values, such as a Decimal's NaN
                return chosen.model_construct(**given)

        return Drawn(kind, make)
