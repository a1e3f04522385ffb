"""Values that plain JSON would change arrive as they were sent, or as their annotation asks."""

import dataclasses
import datetime as dt
import os
import sys
import uuid
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Iterable, Sequence
from decimal import Decimal
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path
from typing import Annotated, Any
from urllib.parse import urlparse
from zoneinfo import ZoneInfo

import pydantic
import pytest
from pydantic import AfterValidator, BeforeValidator, EmailStr, HttpUrl

from dibs import Secret
from tests.values import samples
from tests.values.generator import Slot
from tests.values.places import PLACES, as_argument, declare, exactly, finish, giving
from tests.values.samples import DAY, MAIL, MISSING, NAN, NOON, URL, ZIP, Declined, Document, Paid, holding

pytestmark = pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
PAID, ROME = Paid(order=7), NOON.astimezone(ZoneInfo("Europe/Rome"))
Mail = pydantic.dataclasses.dataclass(dataclasses.make_dataclass("Mail", [("content", bytes), ("to", EmailStr)]))
CARRIED = {
    "keys that JSON merges": (dict, {1: "a", "1": "b", None: "c", (1, 2): "d"}),
    "keys that look like a fix": (dict, {"untyped": [["is", [1]]], "fixes": [], "names": "\0{}"}),
    "mixed standard types": (Any, [DAY, (1, 2), b"x", {1}, Counter("a"), samples.Color.red, Decimal("9.90")]),
    "NaN beside None": (list[float | None], [NAN, None, float("inf")]),
    "half an emoji": (str, "a\ud83d"),
    "a zone": (dt.datetime, ROME),
    "a tuple for Sequence": (Sequence[dt.date], (DAY,)),
    "a defaultdict": (dict[str, list[int]], defaultdict(list, a=[1])),
    "a bounded deque": (deque[int], deque([1], 3)),
    "an OrderedDict": (dict[str, int], OrderedDict(b=1, a=2)),
    "a path or a text": (list[str | Path], ["./a/", Path("a")]),
    "a path for PathLike": (os.PathLike[str], Path("a")),
    "a date or a text": (list[str | dt.date], [DAY, str(DAY)]),
    "a sentinel": (list[int | MISSING | None], [1, MISSING, None]),
    "an unset field of a Struct": (list[Slot[Decimal | str]], [Slot(), Slot(Decimal(1))]),
    "a loose field": (Document, Document(extra={7: DAY})),
    "a subclass": (list[Document], [Document(), samples.Invoice(total=3)]),
    "an undeclared attribute": (Document, samples.with_attribute(Document(), "note", DAY)),
    "fields of __post_init__": (samples.Upload, samples.Upload(Path("a.txt"))),
    "a __post_init__ that multiplies": (dict[str, samples.Price], {"a": samples.Price(1)}),
    "dataclasses in a union": (list[Document | samples.Price], [samples.Price(1), Document()]),
    "TypedDicts in a union": (list[samples.Stored | samples.Stopped], [{"reason": "a"}, {"document": 1}]),
    "Structs in a union": (list[samples.Cat | samples.Dog], [samples.Lion("Leo"), samples.Dog([(1, 2)])]),
    "a subclass in a set": (set[samples.Cat], {samples.Lion("Leo"), samples.Cat("Tom")}),
    "unset fields": (list[Declined], [Declined(order=1), Declined(order=1, reason=None)]),
    "a model that another would take": (Declined | Paid, PAID),
    "models with the same fields": (list[Paid | samples.Twin], [samples.Twin(order=7), PAID]),
    "a union in a model": (set[samples.Payment], {samples.Payment(answer=PAID)}),
    "a model or a dict": (list[dict | Paid], [PAID, {"order": 7}]),
    "a generic root model": (list[int] | pydantic.RootModel[list[int]], pydantic.RootModel[list[int]]([1])),
    "a subclass in a model": (samples.Team, samples.Team(users=[samples.Admin(name="a")])),
    "extra fields": (list[samples.Open], [samples.Open(), samples.Open(order=uuid.UUID(int=7))]),
    "aliases": (samples.Renamed, samples.Renamed(userName="a", address={"city": "Rome"}, age=3)),
    "a generic model": (samples.Page[Decimal], samples.Page[Decimal](items=[1])),
    "an invalid model": (Declined, Declined.model_construct(order=None, reason=[1])),
    "a model without a required field": (Declined, Declined.model_construct(reason="a")),
    "a validator that multiplies": holding(Annotated[int, AfterValidator(lambda euros: euros * 100)], 5),
    "parsed JSON": holding(pydantic.Json[dict[str, int]], '{"a": 1}'),
    "infinity in a model": holding(float, float("inf")),
    "a loose field of a model": holding(dict[str, Any], {"a": b"ab", "b": {1: (2,)}, "c": ROME}),
    "a zone in a model": holding(dt.datetime, ROME),
    "a repeated hour in a model": holding(dt.datetime, NOON.replace(tzinfo=None, fold=1)),
    "an int that no float equals": (list[float], [2**53 + 1]),
    "binary bytes": holding(bytes, ZIP),
    "binary keys": holding(dict[bytes, int], {ZIP: 1}),
    "bytes in a union": holding(list[str | bytes], [ZIP, "a"], ser_json_bytes="base64", val_json_bytes="base64"),
    "bytes with two encodings": holding(bytes, ZIP, ser_json_bytes="hex", val_json_bytes="base64"),
    "Base64Bytes": holding(pydantic.Base64Bytes, b"+/8="),
    "bytes in pydantic's dataclass": (Mail, Mail(ZIP, MAIL)),
    "pydantic's types": (dict[HttpUrl, list[pydantic.AwareDatetime]], {URL: [NOON, ROME]}),
    "pydantic's types in a dataclass": (samples.Hook, samples.Hook(URL, MAIL)),
    "a constraint": (list[pydantic.PositiveInt], [1]),
    "a validator that would change it": (Annotated[str, AfterValidator(str.upper)], "a"),
}
CONVERTED = {
    "a tuple": (list[int], (1, 2), [1, 2]),
    "a tuple with loose parts": (list[Any], (DAY, (1,)), [DAY, (1,)]),
    "a list": (set[int], [1, 1], {1}),
    "a set": (frozenset[dt.date], {DAY}, frozenset({DAY})),
    "a range": (Iterable[int], range(2), [0, 1]),
    "an int": (list[float], [1, 2.5], [1.0, 2.5]),
    "a date's text": (dt.date, "2030-01-01", DAY),
    "a key's text": (dict[int, Decimal], {"1": "2.5"}, {1: Decimal("2.5")}),
    "an address": (IPv4Address | IPv6Address, "::1", IPv6Address("::1")),
    "a UUID": (list[str], [uuid.UUID(int=1)], [str(uuid.UUID(int=1))]),
    "a member": (str, samples.Color.red, "red"),
    "a member's value": (samples.Size, "s", samples.Size.small),
    "a subclass of str": (str, samples.Html("<b>"), "<b>"),
    "a subclass of list": (list[int], samples.Labels([1]), [1]),
    "a list for a named tuple": (samples.Span, [1], samples.Span(1, 9)),
    "a dict for a dataclass": (Document, {"title": "a", "extra": DAY}, Document("a", DAY)),
    "a dict with a tag": (samples.Cat | samples.Dog, {"type": "Cat", "firstName": "Tom"}, samples.Cat("Tom")),
    "a dict for a model": (samples.Team, {"users": [{"name": "a"}]}, samples.Team(users=[samples.User(name="a")])),
    "a dict for a union": (Declined | Paid, {"order": 7}, Declined(order=7)),
    "a dict with bytes": (Mail, {"content": ZIP, "to": MAIL}, Mail(ZIP, MAIL)),
    "a dataclass for a dict": (dict, Document("a", DAY), {"title": "a", "extra": DAY}),
    "a model for a dict": (dict[str, int], PAID, {"order": 7}),
    "a URL's text": (HttpUrl, "https://EXAMPLE.com/a", URL),
    "an address in another form": (EmailStr | list[EmailStr], "info@EXAMPLE.com", MAIL),
    "a text that a validator reads": (
        Annotated[EmailStr | None, BeforeValidator(lambda text: text or None)],
        "",
        None,
    ),
}


def check_every_place(app, hint, value, expected):
    for send in PLACES:
        for arrived in send(app, hint, value):
            assert exactly(arrived) == exactly(expected), send.__name__


@pytest.mark.parametrize("name", CARRIED)
def test_a_value_arrives_as_it_was_sent(app, name):
    hint, value = CARRIED[name]

    check_every_place(app, hint, value, value)


@pytest.mark.parametrize("name", CARRIED)
def test_the_value_of_a_secret_arrives_as_it_was_sent(app, name):
    hint, value = CARRIED[name]

    (arrived,) = as_argument(app, Secret[hint], Secret(value))

    assert exactly(arrived.value) == exactly(value)


@pytest.mark.parametrize("name", CONVERTED)
def test_a_value_of_another_type_arrives_as_annotated(app, name):
    check_every_place(app, *CONVERTED[name])


def test_the_views_of_a_dict_and_the_named_tuples_of_python_need_no_annotation(app):
    stock = {7: (1, 2)}
    sent = [stock.keys(), stock.values(), stock.items(), urlparse("https://example.com/a")]

    job = app.task(name="echo")(lambda value: value).enqueue(sent)
    app.drain()

    assert repr(job.result(0)) == repr(sent)


def test_one_odd_item_among_many_is_carried(app):
    for usual, odd in [(Document(), samples.Invoice()), (Document(extra=[1]), Document(extra=(1,))), (NOON, ROME)]:
        items = [usual] * 70 + [odd] + [usual] * 70

        assert exactly(as_argument(app, list[type(usual)], items)) == exactly([items])


def test_an_omitted_sentinel_is_the_default(app):
    task = declare(app, lambda limit=MISSING: limit is MISSING, limit=int | MISSING)

    assert [finish(app, task.enqueue(*args)) for args in [(), (MISSING,), (1,)]] == [True, True, False]


def test_a_private_attribute_that_leads_to_the_parent_is_made_again(app):
    for send in PLACES:
        for node in send(app, samples.Node, samples.Node(children=[samples.Node()])):
            assert node.children[0]._parent is node
            assert not node.children[0].model_fields_set


def test_a_cached_property_is_computed_again(app):
    (arrived,) = as_argument(app, Document, samples.with_attribute(Document("a b"), "words", ["stale"]))

    assert arrived.words == ["a", "b"]


@pytest.mark.parametrize(
    ("hint", "value", "shown"),
    [
        (Any, {7: Decimal("9.90"), None: (DAY,)}, '{"7":"9.90","null":["2030-01-01"]}'),
        (Any, [NAN, "a\ud83d"], '[null,"a\ufffd"]'),
        (Declined, Declined(order=7), '{"order":7,"reason":null}'),
        (*holding(bytes, "é".encode()), '{"content":"é"}'),
        (*holding(bytes, b"\xfb\xff", ser_json_bytes="hex", val_json_bytes="hex"), '{"content":"fbff"}'),
    ],
    ids=range(5),
)
def test_people_and_other_programs_see_plain_json(app, hint, value, shown):
    finish(app, job := giving(app, hint, value).enqueue())

    assert job.info().result.decode() == shown


@pytest.mark.parametrize(
    ("hint", "item"),
    [(Document, Document("a", {"b": [1]})), (dt.date, DAY), (tuple[int, float], (1, 2.5)), (Any, {"day": DAY})],
    ids=["dataclass", "date", "tuple", "fixed"],
)
def test_writing_a_list_makes_no_python_call_per_item(app, hint, item):
    task = declare(app, lambda value: None, value=list[hint])

    def count_calls(size):
        called = set()
        sys.setprofile(lambda frame, event, _: event == "call" and called.add(frame))  # a generator counts once
        try:
            task.prepare([item] * size)
        finally:
            sys.setprofile(None)
        return sum(frame.f_globals["__name__"].startswith("dibs.") for frame in called)

    count_calls(1)  # the first call reads the annotation

    assert count_calls(5000) < 1000
