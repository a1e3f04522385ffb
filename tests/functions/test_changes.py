"""A warning names the path of each value that will arrive changed, and harmless conversions get none."""

import collections
import dataclasses
import datetime as dt
import enum
import functools
import sys
import uuid
from collections.abc import Iterator, Sequence
from decimal import Decimal
from pathlib import Path
from typing import Any, TypedDict
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

from dibs import BadArguments, Dibs
from dibs.functions.decorated import make_signature

DAY = dt.date(2026, 5, 1)
Color = enum.StrEnum("Color", "red")
Size = enum.Enum("Size", {"small": "s"})


@dataclasses.dataclass
class Document:
    title: str = ""
    extra: dict | None = None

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
        self.size = len(self.path.name)
        self.suffix = self.path.suffix


@dataclasses.dataclass
class Price:
    cents: int

    def __post_init__(self):
        self.cents *= 100


@dataclasses.dataclass
class Checked:
    name: str

    def __post_init__(self):
        self.name = self.name.strip()
        self._helper = object()


class Cat(msgspec.Struct, tag=True, rename="camel", frozen=True):
    first_name: str


class Lion(Cat, tag="Cat", frozen=True):
    mane: bool = True


class Dog(msgspec.Struct, tag=True):
    toys: Any = None


class User(pydantic.BaseModel):
    name: str
    _token: str = ""
    _helper: object = pydantic.PrivateAttr(default_factory=object)


class Admin(User):
    level: int = 1


class Team(pydantic.BaseModel):
    users: list[User]


class Site(pydantic.BaseModel):
    url: pydantic.HttpUrl = pydantic.Field(alias="URL")
    load: float = 0


class Open(pydantic.BaseModel, extra="allow"): ...


class Stored(TypedDict):
    document: int


class Stopped(TypedDict):
    reason: str


class Labelled(list):
    pass


def with_attribute(value, name, content):
    setattr(value, name, content)
    return value


def signature(hint, **options):
    def work(value): ...

    work.__annotations__ = {"value": hint}
    return make_signature(work, "work", **options)


@pytest.mark.parametrize(
    ("hint", "value", "said"),
    [
        (Document, Document(extra={7: "x"}), "value.extra, a dict key of type int will arrive as str"),
        (list[Document], [Document(), Invoice()], "value[1], a value of type Invoice will arrive as Document"),
        (Document | None, Invoice(), "value.total, the attribute will be lost"),
        (Document, Invoice(extra={"a": DAY}), "value.extra['a'], a value of type date"),
        (Document, with_attribute(Document(), "note", 1), "value.note, the attribute will be lost"),
        (Document, {"title": "a", "titel": "b"}, "value['titel'], the item will be lost"),
        (Stored, {"document": 1, "page": 2}, "value['page'], the item will be lost"),
        (Upload, Upload(Path("a.txt")), "value.size, __post_init__ will run again"),
        (Upload, Upload(Path("a.txt")), "value.suffix, __post_init__ will run again"),
        (dict[str, Price], {"a": Price(1)}, "value['a'].cents, the value will be different"),
        (Cat | Dog, Lion("Leo"), "value.mane, the attribute will be lost"),
        (Cat | Dog, Dog([(1, 2)]), "value.toys[0], a value of type tuple will arrive as list"),
        (set[Cat], {Lion("Leo")}, "value, a value of type Lion will arrive as another type"),
        (User, Admin(name="a"), "value.level, the attribute will be lost"),
        (User, with_attribute(User(name="a"), "_token", "x"), "value._token, the value will be different"),
        (Site, {"URL": "http://a.example", "laod": 1}, "value['laod'], the item will be lost"),
        (str, b"abc", "value, a value of type bytes will arrive as str in base64"),
        (bytes | None, "abcd", "value, a value of type str will be decoded as base64"),
        (list[bytes], ["abcd"], "value[0], a value of type str will be decoded as base64"),
        (list[str], [uuid.UUID(int=1)], "value[0], a value of type UUID will arrive as str"),
        (str, Size.small, "value, a value of type Size will arrive as str"),
        (dict[str, int], {1: 1}, "value, a dict key of type int will arrive as str"),
        (dict, {1: "a", "1": "b"}, "value, keys that are the same in JSON will be merged"),
        (
            dict[str, list[int]],
            collections.defaultdict(list),
            "value, a value of type defaultdict will arrive as dict",
        ),
        (list[int], with_attribute(Labelled(), "label", "x"), "value, a value of type Labelled will arrive as list"),
        (Any, collections.OrderedDict(a={2: 1}), "value['a'], a dict key of type int"),
        (dt.datetime, dt.datetime(2026, 5, 1, tzinfo=ZoneInfo("Europe/Rome")), "value, a datetime will keep its UTC"),
        (set, {DAY}, "value, a value of type date will arrive as another type"),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_the_warning_names_the_path_and_the_change(hint, value, said):
    with pytest.warns(UserWarning, match="Parameter 'value' of task work: at ") as caught:
        signature(hint).encode([value], {})

    assert f"at {said}" in str(caught.pop().message)


@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
def test_a_subclass_inside_a_pydantic_model_is_found():
    with pytest.warns(UserWarning, match=r"value\.users\[0\], a value of type Admin will arrive as User"):
        signature(Team).encode([Team(users=[Admin(name="a")])], {})


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (list[int], (1, 2)),
        (Sequence[dt.date], (DAY,)),
        (set[int], [1, 1]),
        (collections.namedtuple("Range", "low high", defaults=[9]), [1]),
        (frozenset[dt.date], {DAY, DAY.replace(day=2)}),
        (list[float], [1, 2.5]),
        (dt.date, "2026-05-01"),
        (dict[int, Decimal], {"1": "2.5", 2: Decimal("NaN")}),
        (str, Color.red),
        (dict[str, int], collections.OrderedDict(a=1)),
        (Document, {"title": "a"}),
        (Document, with_attribute(Document("a b"), "words", ["a", "b"])),
        (Checked, Checked(" a ")),
        (Site, {"URL": "http://a.example", "load": 1}),
        (Team, {"users": [{"name": "a"}]}),
        (Open, {"any": 1}),
        (pydantic.RootModel[dict[str, int]], {"a": 1, "b": 2}),
        (Cat | Dog, {"type": "Cat", "firstName": "Tom"}),
        (Team, Team(users=[User(name="a")])),
        (dt.datetime, dt.datetime(2026, 5, 1, tzinfo=ZoneInfo("UTC"))),
        (dt.datetime, dt.datetime(2026, 5, 1, tzinfo=dt.timezone(dt.timedelta(hours=2)))),
    ],
    ids=lambda _: "",
)
def test_a_conversion_that_the_annotation_asks_for_gets_no_warning(hint, value, recwarn):
    signature(hint).encode([value], {})

    assert [str(warning.message) for warning in recwarn] == []


def test_each_change_is_named_once_and_an_earlier_warning_hides_no_later_one(recwarn):
    work = signature(dict)

    work.encode([{"pair": (1, 2), "days": [DAY] * 100}], {})
    work.encode([{"pair": (3, 4)}], {})
    work.encode([{"pair": (1, 2), "stock": {7: 1}}], {})

    first, second = (str(warning.message) for warning in recwarn)
    assert "value['pair'], a value of type tuple" in first
    assert first.count("value['days']") == 1
    assert "value['stock'], a dict key of type int" in second
    assert "pair" not in second


def test_each_changed_key_of_a_wide_dict_is_named():
    form = dict.fromkeys(map(str, range(50)), "") | {"from": DAY, "until": DAY}

    with pytest.warns(UserWarning, match=r"value\['from'\].*value\['until'\]"):
        signature(dict).encode([form], {})


def test_a_dict_with_ever_new_keys_does_not_warn_for_ever(recwarn):
    work = signature(dict)

    for number in range(50):
        work.encode([{f"user-{number}": DAY}], {})

    assert len(recwarn) == 5


def test_the_keys_of_a_private_task_are_not_shown():
    work = signature(dict, is_private=True)

    with pytest.warns(UserWarning, match=r"at value\[…\], a value of type date") as caught:
        work.encode([{"secret": DAY}], {})
    with pytest.raises(BadArguments, match=r"It is at value\[…\]\[1\]\.$") as refused:
        work.encode([{"secret": [1, object()]}], {})

    assert "secret" not in f"{caught.pop().message} {refused.value}"


@pytest.mark.parametrize("wrong", [object(), float("nan")], ids=["object", "nan"])
def test_the_error_names_the_path_of_a_value_without_a_json_form(wrong):
    with pytest.raises(BadArguments, match=r"It is at value\[0\]\.extra\['a'\]\.$"):
        signature(Any).encode([[Document(extra={"a": wrong})]], {})


@pytest.mark.parametrize(
    "hint", [Stored | Stopped, list[Document | Price], str | dt.date, Iterator[int], dict[str, Labelled]], ids=str
)
def test_a_result_annotation_that_cannot_be_restored_gets_one_warning_before_the_job_runs(hint):
    def work(): ...

    work.__annotations__ = {"return": hint}
    task = Dibs("memory://").task(name="work")(work)

    with pytest.warns(UserWarning, match="result of task work .* cannot be restored.* Any for plain JSON") as caught:
        jobs = [task.enqueue(), task.enqueue()]

    assert [warning.filename for warning in caught] == [__file__]
    assert [job.status() for job in jobs] == ["ready", "ready"]


def test_the_error_does_not_blame_a_field_that_its_model_can_write():
    with pytest.raises(BadArguments, match=r"NaN.* It is at value\[0\]\.$"):
        signature(list[Site]).encode([[Site(URL="http://a.example", load=float("inf"))]], {})


@pytest.mark.parametrize(("hint", "value"), [(dt.date, dt.datetime(2026, 5, 1, tzinfo=dt.UTC)), (float, Decimal(1))])
def test_the_error_names_the_type_that_was_passed_and_not_only_its_json(hint, value):
    with pytest.raises(BadArguments, match=f"Parameter 'value' .* has type {type(value).__name__}, which is sent as"):
        signature(hint).encode([value], {})


class Row(TypedDict):
    typed: list[int]
    loose: Any


@pytest.mark.parametrize(
    ("hint", "usual", "odd", "said"),
    [
        (Document, Document(), Invoice(), ", a value of type Invoice"),
        (Document, Document(), with_attribute(Document(), "note", None), ".note, the attribute will be lost"),
        (
            Document,
            Document(extra={"a": [1]}),
            Document(extra={"a": [1, DAY]}),
            ".extra['a'][1], a value of type date",
        ),
        (Price, Price(0), Price(1), ".cents, the value will be different"),
        (User, User(name="a"), with_attribute(User(name="a"), "_token", "x"), "._token, the value will be different"),
        (Row, {"typed": (1,), "loose": [1]}, {"typed": (1,), "loose": (1,)}, "['loose'], a value of type tuple"),
        (Stored, {"document": 1}, {"document": 1, "page": 2}, "['page'], the item will be lost"),
        (tuple[list[int], Any], ((1,), [1]), ((1,), (1,)), "[1], a value of type tuple"),
        (dict, {"1": 1}, {1: 1}, ", a dict key of type int"),
        (Any, "red", Color.red, ", a value of type Color"),
        (
            dt.datetime,
            dt.datetime(2026, 5, 1, tzinfo=ZoneInfo("UTC")),
            dt.datetime(2026, 5, 1, tzinfo=ZoneInfo("Europe/Rome")),
            ", a datetime will keep its UTC offset",
        ),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_one_changed_item_among_many_is_found(hint, usual, odd, said, recwarn):
    items = [usual] * 70 + [odd] + [usual] * 70

    signature(list[hint]).encode([items], {})
    signature(dict[int, hint]).encode([dict(enumerate(items))], {})

    assert [f"at value[70]{said}" in str(warning.message) for warning in recwarn] == [True, True]


@pytest.mark.filterwarnings("ignore:Parameter 'value'")
@pytest.mark.parametrize(
    ("hint", "item"),
    [(Document, Document("a", {"b": [1]})), (dt.date, DAY), (tuple[int, float], (1, 2)), (Any, {"day": DAY})],
    ids=["dataclass", "date", "tuple", "changed"],
)
def test_the_check_of_a_list_makes_no_python_call_per_item(hint, item):
    work = signature(list[hint])

    def count_calls(size):
        callers = []
        sys.setprofile(lambda frame, event, _: event == "call" and callers.append(frame.f_globals["__name__"]))
        try:
            work.encode([[item] * size], {})
        finally:
            sys.setprofile(None)
        return sum(name.startswith("dibs.functions") for name in callers)

    count_calls(100)

    assert count_calls(1000) == count_calls(100)
