"""The classes that the tables of this folder send."""

import dataclasses
import datetime as dt
import enum
import functools
from pathlib import Path
from typing import Any, NamedTuple, TypedDict

import msgspec
import pydantic
from pydantic import AliasChoices, AliasPath, BaseModel, EmailStr, Field, HttpUrl

DAY, NOON = dt.date(2030, 1, 1), dt.datetime(2030, 1, 1, 12, tzinfo=dt.UTC)
URL, MAIL, ZIP = HttpUrl("https://example.com/a"), "info@example.com", b"PK\x03\x04\xfb\xff"
NAN = float("nan")
MISSING = sentinel("MISSING")
Color = enum.StrEnum("Color", "red")
Size = enum.Enum("Size", {"small": "s"})


@dataclasses.dataclass
class Document:
    title: str = ""
    extra: Any = None

    @functools.cached_property
    def words(self):
        return self.title.split()


@dataclasses.dataclass
class Invoice(Document):
    total: int = 0


@dataclasses.dataclass
class Upload:
    path: Path
    size: int = dataclasses.field(init=False, default=0)

    def __post_init__(self):
        self.size, self.suffix = len(self.path.name), self.path.suffix


@dataclasses.dataclass
class Price:
    cents: int

    def __post_init__(self):
        self.cents *= 100


@dataclasses.dataclass
class Hook:
    url: HttpUrl | None = None
    to: EmailStr | None = None
    signature: bytes = ZIP
    tries: pydantic.PositiveInt = 1


class Stored(TypedDict):
    document: int


class Stopped(TypedDict):
    reason: str


class Span(NamedTuple):
    low: int
    high: int = 9


class Cat(msgspec.Struct, tag=True, rename="camel", frozen=True):
    first_name: str


class Lion(Cat, tag="Cat", frozen=True):
    mane: bool = True


class Dog(msgspec.Struct, tag=True):
    toys: Any = None


class Row(msgspec.Struct, array_like=True):
    name: str


class Paid(BaseModel, frozen=True):
    order: int


class Twin(Paid): ...


class Declined(BaseModel, frozen=True):
    order: int
    reason: str | None = None


class Payment(BaseModel, frozen=True):
    answer: Declined | Paid


class User(BaseModel):
    name: str
    _token: str = ""


class Admin(User):
    level: int = 1


class Team(BaseModel):
    users: list[User]


class Open(BaseModel, extra="allow"): ...


class Page[T](BaseModel):
    items: list[T]


class Renamed(BaseModel, extra="forbid"):
    name: str = Field(validation_alias="userName")
    city: str = Field("", validation_alias=AliasChoices(AliasPath("places", 0), AliasPath("address", "city")))
    age: int = Field(0, serialization_alias="Age")

    @pydantic.computed_field
    def initial(self) -> str:
        return self.name[0]


class Node(BaseModel):
    children: list[Node] = []
    _parent: Any = None

    def model_post_init(self, _):
        for child in self.children:
            child._parent = self


class Labels(list): ...


class Html(str):
    __slots__ = ()


def holding(hint, value, **config):
    """Return a model with one field, and an object of it."""
    kind = pydantic.create_model("Box", __config__=config, content=(hint, ...))
    return kind, kind(content=value)


def with_attribute(value, name, content):
    setattr(value, name, content)
    return value
