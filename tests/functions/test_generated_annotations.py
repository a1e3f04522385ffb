"""For seeded random annotations, a value arrives with its class and content, or else dibs says so."""

import dataclasses
import datetime as dt
import enum
import functools
import operator
import random
import uuid
import warnings
from contextlib import closing
from decimal import Decimal
from ipaddress import IPv4Address
from pathlib import Path
from typing import Literal, NamedTuple

import msgspec
import pydantic
import pytest
from typing_extensions import TypedDict  # pydantic refuses that of Python 3.11

from dibs import BadArguments, BadTask, Checkpoint, Dibs, Done, ResultNotKept

ORDER, NOON = uuid.UUID(int=7), dt.datetime(2030, 1, 1, 12, tzinfo=dt.UTC)
Color, Size = enum.StrEnum("Color", "red"), enum.Enum("Size", {"small": 1})
#: Many of these values have the same JSON.
SCALARS = {
    str: ["a", "red", "1.5", str(ORDER), "2030-01-01"],
    int: [0, 1],
    float: [1.0, 1.5],
    bool: [True],
    bytes: [b"red"],
    Decimal: [Decimal("1.5")],
    uuid.UUID: [ORDER],
    dt.date: [NOON.date()],
    dt.datetime: [NOON, dt.datetime(2030, 1, 1)],  # noqa: DTZ001
    dt.time: [NOON.time()],
    dt.timedelta: [dt.timedelta(seconds=1)],
    Path: [Path("a")],
    IPv4Address: [IPv4Address("192.0.2.1")],
    Color: [Color.red],
    Size: [Size.small],
    Literal["red"]: ["red"],
    pydantic.AwareDatetime: [NOON],
    pydantic.EmailStr: ["info@example.com"],
    pydantic.HttpUrl: [pydantic.TypeAdapter(pydantic.HttpUrl).validate_python("https://example.com/a")],
}


class Generator(random.Random):
    """Each method returns an annotation, and a function that makes one of its values.

    With `is_tagged`, it follows the advice of the messages, so nothing may be reported.
    """

    is_tagged = False

    def any(self, depth):
        ways = [self.scalar, self.container, self.record, self.union, self.models]
        return self.choice(ways if depth > 0 else ways[:1])(depth - 1)

    def scalar(self, _depth=0):
        hint = self.choice([str, self.choice(list(SCALARS)), self.choice(list(SCALARS))])
        return hint, lambda: self.choice(SCALARS[hint])

    def container(self, depth, item=None):
        hint, make = item or self.any(depth)
        size = self.choice([1, 2, 2, 17])  # a long list is sampled
        ways = [
            (list[hint], lambda: [make() for _ in range(size)]),
            (tuple[hint, ...], lambda: (make(), make())),
            (tuple[int, hint], lambda: (1, make())),
            (dict[str, hint], lambda: {"k": make()}),
            (dict[int, hint], lambda: {1: make()}),
            (hint | None, lambda: self.choice([None, make()])),
        ]
        if item is None:
            key, make_key = self.scalar() if self.is_tagged else self.union(0)
            ways += [(set[key], lambda: {make_key(), make_key()}), (dict[key, int], lambda: {make_key(): 1})]
        return self.choice(ways)

    def union(self, depth):
        return self.models(depth) if self.is_tagged else self.join([self.any(depth), self.any(depth)])

    def models(self, depth):
        shared = self.any(depth)
        others = [self.model] if self.is_tagged else [self.model, self.model, self.record]
        return self.join([self.model(0, shared), self.choice(others)(0, self.choice([shared, self.scalar()]))])

    def join(self, members):
        self.shuffle(members)
        hints, makers = zip(*members, strict=True)
        return functools.reduce(operator.or_, hints), lambda: operator.call(self.choice(makers))

    def model(self, depth, field=None):
        hint, make = field or self.any(depth)
        name, alias = f"Model{self.getrandbits(32)}", self.choice([None, None, "A"])
        fields, given = {"a": (hint, pydantic.Field(alias=alias))}, {}
        if self.random() < 0.5:
            is_excluded = not self.is_tagged and self.random() < 0.2
            fields["b"] = (int | None, pydantic.Field(self.choice([None, 0]), exclude=is_excluded))
            given = self.choice([{}, {"b": 5}])
        if self.is_tagged:
            fields["kind"] = (Literal[name], name)
        kind = made = pydantic.create_model(name, **fields)
        if not self.is_tagged and self.random() < 0.1:
            made = pydantic.create_model(f"Sub{name}", __base__=kind, **self.choice([{}, {"c": (int, 1)}]))
        return kind, lambda: made(**{alias or "a": make()}, **given)

    def record(self, depth, field=None):
        hint, make = field = field or self.any(depth)
        name, fields = f"Record{self.getrandbits(32)}", [("a", hint)]
        ways = [
            lambda: dataclasses.make_dataclass(name, fields),
            lambda: dataclasses.make_dataclass(name, [*fields, ("b", int, 0)]),
            lambda: pydantic.dataclasses.dataclass(dataclasses.make_dataclass(name, fields)),
            lambda: TypedDict(name, dict(fields)),
            lambda: NamedTuple(name, fields),
        ]
        if self.random() < 0.3:
            return self.model(depth, field)
        kind = self.choice(ways)()
        return kind, lambda: kind(a=make())

    def root(self):
        if self.random() < 0.1:  # pydantic does not know this class, so it can only be outside of a model
            hint, make = self.model(2)
            kind = msgspec.defstruct("Outer", [("a", hint)])
            return kind, lambda: kind(make())
        inner = self.choice([self.models, self.model])(self.choice([0, 1, 2]))
        if not self.is_tagged and self.random() < 0.3:
            inner = self.join([inner, self.any(1)])
        return self.choice([self.container, self.record])(0, inner) if self.random() < 0.6 else inner


def exactly(value):
    """Return a form that is equal only for the same classes and content."""
    if isinstance(value, pydantic.BaseModel) or dataclasses.is_dataclass(value):
        return type(value), exactly(vars(value))
    if isinstance(value, msgspec.Struct):
        return type(value), exactly(msgspec.structs.astuple(value))
    if isinstance(value, dict | set):
        return type(value), frozenset(map(exactly, value.items() if isinstance(value, dict) else value))
    return type(value), tuple(map(exactly, value)) if isinstance(value, list | tuple) else value


def as_argument(app, hint):
    @app.task(name="take")
    def take(value: hint):
        seen.append(value)

    def send(value):
        take.enqueue(value)
        app.drain()
        return seen.pop()

    seen = []
    return send


def as_result(app, hint):
    @app.task(name="give")
    def give() -> hint:
        return values.pop()

    def send(value):
        values.append(value)
        job = give.enqueue()
        assert [type(outcome) for outcome in app.drain()] == [Done]
        return job.result(timeout=0)

    values = []
    return send


def as_checkpoint(app, hint):
    @app.task(name="save")
    def save(*, value: Checkpoint[hint] = Checkpoint(None)): ...

    signature = save.signature
    return lambda value: signature.decode_checkpoint(
        "value", signature.encode_checkpoint("value", value, may_warn=False)
    )


def check(seed, caplog):
    generator = Generator(seed)
    generator.is_tagged = seed % 4 == 0
    hint, make = generator.root()
    values = [make() for _ in range(3)]
    for way in (as_argument, as_result, as_checkpoint):
        caplog.clear()
        with closing(Dibs("memory://")) as app, warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            send = way(app, hint)
            for value in values:
                case = f"seed {seed}, {way.__name__}: {value!r} for {hint}"
                try:
                    arrived = send(value)
                except (BadArguments, BadTask, ResultNotKept) as error:
                    if generator.is_tagged:
                        pytest.fail(f"{case}: {error}")
                    break
                said = [text for text in (*caplog.messages, *(str(w.message) for w in caught)) if ": at " in text]
                assert bool(said) == (exactly(arrived) != exactly(value)), f"{case} is {arrived!r}: {said}"
                if said:  # it is said only once
                    assert not generator.is_tagged, f"{case}: {said}"
                    break


@pytest.mark.parametrize("seeds", [range(40), range(40, 500)], ids=str)
def test_a_value_is_reported_if_and_only_if_it_changes(seeds, caplog):
    for seed in seeds:
        check(seed, caplog)
