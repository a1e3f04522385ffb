"""A value that cannot arrive as it is, or as annotated, is refused. The error has its path and advice that works."""

import dataclasses
import datetime as dt
import re
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator
from decimal import Decimal
from typing import Annotated, Any, Literal
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from pydantic import EmailStr, Field, PositiveInt

from dibs import BadArguments, JobFailed, ResultNotKept
from tests.values import samples
from tests.values.places import (
    as_argument,
    as_checkpoint,
    as_item,
    as_result,
    as_step_result,
    declare,
    exactly,
    finish,
    giving,
)
from tests.values.samples import DAY, NOON, Declined, Document, Paid, User, holding, with_attribute

#: No message may show this value.
DATA = "hunter2"


class Summer(dt.tzinfo):
    """Like a zone of pytz or dateutil, it has no name."""

    def utcoffset(self, moment):
        return moment and dt.timedelta(hours=2)

    def dst(self, _moment):
        return None


#: An annotation, a value that does not fit it, the cause, and the path of the part.
MISFITS = {
    "bytes for a text": (list[str], [DATA.encode()], "Expected `str`, got `bytes`", "[0]"),
    "a text for bytes": (dict[str, bytes], {"a": DATA + "a"}, "Expected `bytes`, got `str`", "['a']"),
    "an int for a key": (dict[str, str], {1: DATA}, "got `int` as a key", ""),
    "keys that would merge": (list[dict[int, str]], [{1: DATA, "1": DATA}], "would become the same", "[0]"),
    "a bool for an int": (list[int], [True], "Expected `int`, got `bool`", "[0]"),
    "a datetime for a date": (list[dt.date], [NOON], "has type datetime", "[0]"),
    "a Decimal for a float": (list[float], [Decimal(1)], "has type Decimal", "[0]"),
    "another literal": (list[Literal["a"]], [DATA], "got another value", "[0]"),
    "a long tuple": (list[tuple[str]], [(DATA, DATA)], "of length 1", "[0]"),
    "a long row": (list[samples.Row], [deque([DATA, DATA])], "Row lacks one of its fields", ""),
    "a wrong field": (list[samples.Invoice], [samples.Invoice(total=DATA)], "Expected `int`", "[0].total"),
    "a key that a dataclass lacks": (list[Document], [{"titel": DATA}], "has no field 'titel'", ""),
    "a key that a model lacks": (Paid, {"order": 1, "note": DATA}, "has no field 'note'", ""),
    "a key that a TypedDict lacks": (list[samples.Stored], [{"document": 1, "page": DATA}], "no key 'page'", "[0]"),
    "an unrelated class": (list[Paid], [Declined(order=1, reason=DATA)], "got `Declined`", "[0]"),
    "an unannotated class": (dict, {"a": {"b": [User(name=DATA)]}}, "User", "['a']['b'][0]"),
    "a dict that a model refuses": (Paid, {"order": DATA}, "order: Input should be", ""),
    "an invalid address": (list[EmailStr], [DATA], "not a valid email address", "[0]"),
    "a naive time": (pydantic.AwareDatetime, NOON.replace(tzinfo=None), "should have timezone info", ""),
    "PositiveInt": (list[PositiveInt], [-500], "greater than 0", "[0]"),
    "a constraint in a dataclass": (samples.Hook, samples.Hook(tries=-500), "greater than 0", ".tries"),
    "a constraint of Field": (Annotated[str, Field(max_length=3)] | None, DATA, "at most 3 characters", ""),
    "a constraint of msgspec": (Annotated[str, msgspec.Meta(max_length=3)], DATA, "length <= 3", ""),
}
#: These cannot be stored at all.
UNSENDABLE = {
    "an object": (Document, Document(DATA, {"a": object()}), "has no JSON form", ".extra['a']"),
    "an object in a model": (*holding(Any, [DATA, object()]), "has no JSON form", ".content[1]"),
    "a model's iterator": (*holding(Iterable[str], [DATA]), "read only once", ".content"),
    "a private attribute": (list[User], [with_attribute(User(name="a"), "_token", DATA)], "private attribute", "[0]"),
    "a lambda as factory": (list, [defaultdict(lambda: DATA)], "factory of this defaultdict", "[0]"),
    "a zone without a name": (list[dt.datetime], [NOON.replace(tzinfo=Summer())], "its time zone is from", "[0]"),
}
REFUSED = MISFITS | UNSENDABLE


@pytest.mark.parametrize("name", REFUSED)
def test_an_enqueue_names_the_cause_and_the_path_but_no_value(app, name):
    hint, value, cause, path = REFUSED[name]

    with pytest.raises(BadArguments, match=f"^Parameter 'value' of task task0.*{re.escape(cause)}") as refused:
        declare(app, lambda value: None, value=hint).enqueue(value)

    assert str(refused.value).endswith(f"It is at value{path}." if path else ".")
    assert not re.search(f"{DATA}|500|\n", str(refused.value))
    assert app.drain() == []


@pytest.mark.parametrize("send", [as_checkpoint, as_step_result, as_item])
@pytest.mark.parametrize("name", ["bytes for a text", "an unannotated class", "PositiveInt", "a private attribute"])
def test_a_job_that_saves_such_a_value_is_dead(app, name, send):
    hint, value, cause, _ = REFUSED[name]

    with pytest.raises(JobFailed, match=re.escape(cause)):
        send(app, hint, value)


@pytest.mark.parametrize("name", MISFITS)
def test_a_result_that_does_not_fit_is_stored_and_its_reader_raises(app, name):
    job = giving(app, *MISFITS[name][:2]).enqueue()

    with pytest.raises(ResultNotKept, match="The result of task task0") as refused:
        finish(app, job)

    assert DATA not in str(refused.value)
    assert job.status() == "done"
    assert job.info().result


@pytest.mark.parametrize("name", [name for name in UNSENDABLE if "iterator" not in name])  # that is unfinished work
def test_a_result_that_cannot_be_stored_is_a_dead_letter(app, name):
    hint, value, cause, _ = UNSENDABLE[name]

    with pytest.raises(JobFailed, match=f"The result cannot be stored.*{cause}"):
        as_result(app, hint, value)


@pytest.mark.parametrize(("hint", "expected"), [(Paid, Paid(order=7)), (dict, {"order": 7})], ids=["class", "dict"])
def test_an_unannotated_result_reaches_a_job_that_names_its_class_or_dict(app, hint, expected):
    assert as_argument(app, hint, giving(app, Any, Paid(order=7)).prepare().output) == [expected]


@pytest.mark.parametrize(
    ("hint", "value", "advice", "new_hint", "convert"),
    [
        (str, b"a", "Convert it with .encode() or .decode()", str, bytes.decode),
        (dt.date, NOON, "Convert it to the annotated type", dt.date, dt.datetime.date),
        (Any, samples.Invoice(), "Name it or a base class", Document, None),
        (Any, samples.Html("<b>"), "would arrive as a str. Annotate it as str", str, None),
        (Any, samples.Labels([1]), "would arrive as a list. Annotate it as list", Any, list),
        (Any, iter(()), "Convert it with list()", Any, list),
        (Any, defaultdict(lambda: 1), "Convert it with dict()", Any, dict),
        (
            Any,
            NOON.replace(tzinfo=Summer()),
            ".astimezone(ZoneInfo(...))",
            Any,
            lambda at: at.astimezone(ZoneInfo("UTC")),
        ),
        (set[dt.date] | list[dt.date], (DAY,), "Convert it to one of them", set[dt.date] | list[dt.date], set),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_the_advice_of_a_refusal_works(app, hint, value, advice, new_hint, convert):
    with pytest.raises(BadArguments, match=re.escape(advice)):
        as_argument(app, hint, value)
    advised = convert(value) if convert else value

    assert as_argument(app, new_hint, advised) == [advised]


def test_a_private_attribute_arrives_once_it_is_a_field(app):
    private = dataclasses.make_dataclass("Client", [("name", str)])
    public = dataclasses.make_dataclass("Client", [("name", str), ("_visits", int)])

    with pytest.raises(BadArguments, match="Make _visits a field"):
        as_argument(app, private, with_attribute(private("a"), "_visits", 1))

    assert as_argument(app, public, public("a", 1)) == [public("a", 1)]


def test_the_keys_of_a_private_task_are_not_shown(app):
    task = app.task(name="login", private=True)(lambda value: None)

    with pytest.raises(BadArguments, match=r"It is at value\[…\]\[1\]\.$") as refused:
        task.enqueue({DATA: [1, object()]})

    assert DATA not in str(refused.value)


@pytest.mark.parametrize("hint", [Iterator[int], dict[str, samples.Labels], [int]], ids=str)
def test_a_result_annotation_without_values_gets_one_warning_before_the_job_runs(app, hint):
    task = giving(app, hint, None)

    with pytest.warns(UserWarning, match="result of task task0 .* cannot be restored") as caught:
        jobs = [task.enqueue(), task.enqueue()]

    assert [warning.filename for warning in caught] == [__file__]
    assert [job.status() for job in jobs] == ["ready", "ready"]


@pytest.mark.parametrize(
    ("hint", "value", "expected"),
    [
        (str, DAY.isoformat().encode(), b"2030-01-01"),
        (list[int], [DAY, (1,)], [DAY, (1,)]),
        (PositiveInt, -500, -500),
        (Document, {"titel": DAY}, {"titel": DAY}),
        (int, Paid(order=7), {"order": 7}),
    ],
    ids=range(5),
)
def test_a_lenient_task_warns_once_and_gets_the_misfit_as_it_is_or_as_json(app, hint, value, expected):
    @app.task(name="echo", annotations="warn")
    def echo(value: hint) -> hint:
        arrived.append(value)
        return value

    arrived = []
    with pytest.warns(UserWarning, match="Parameter 'value' of task echo.*annotations=\"warn\"") as caught:
        jobs = [echo.enqueue(value), echo.enqueue(value)]
    results = [finish(app, job) for job in jobs]

    assert [warning.filename for warning in caught] == [__file__]
    assert exactly(arrived + results) == exactly([expected] * 4)


def test_a_lenient_task_still_refuses_a_value_without_json(app):
    with pytest.raises(BadArguments, match="has no JSON form"):
        app.task(name="echo", annotations="warn")(lambda value: None).enqueue(object())
