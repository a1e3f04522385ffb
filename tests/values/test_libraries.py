"""Values as other libraries make them."""

import dataclasses
import datetime as dt
import sys
from typing import Annotated, Any, NotRequired, TypedDict

import pydantic
import pytest

from dibs import BadArguments, Limit, Secret
from tests.support.secret_keys import OLD

NOON = dt.datetime(2030, 1, 1, 12, tzinfo=dt.UTC)


def echo(app, hint, **options):
    def function(value):
        return value

    function.__annotations__ = {"value": hint, "return": hint}
    return app.task(name=f"echo{len(app.tasks)}", **options)(function)


def through_flow(app, task, value):
    job = task.enqueue(task.prepare(value).output)
    app.drain()
    return job.result(0)


@pydantic.dataclasses.dataclass
class Excluded:
    password: str = pydantic.Field("", exclude=True)


@dataclasses.dataclass
class Masked:
    password: Annotated[str, pydantic.PlainSerializer(lambda _: "***")] = "***"


class MaskedModel(pydantic.BaseModel):
    password: Annotated[str, pydantic.PlainSerializer(lambda _: "***")] = "***"


@pytest.mark.parametrize("kind", [Excluded, Masked, MaskedModel])
@pytest.mark.parametrize("is_dict", [False, True])
def test_a_hidden_field_is_refused_also_in_a_dataclass_and_for_a_dict(app, kind, is_dict):
    task = echo(app, dict if is_dict else kind)

    with pytest.raises(BadArguments, match=rf"{kind.__name__}\.password is excluded"):
        task.enqueue(kind(password="hunter2"))
    assert task.enqueue(kind()).status() == "ready"


def test_none_in_a_field_that_leaves_it_out_hides_nothing(app):
    class Page(pydantic.BaseModel):
        size: int | None = pydantic.Field(5, exclude_if=lambda size: size is None)

    assert through_flow(app, echo(app, Page), Page(size=None)).size is None


def test_a_key_that_a_text_annotation_makes_optional_may_be_missing(app):
    class Row(TypedDict):
        id: int
        note: "NotRequired[str]"

    assert through_flow(app, echo(app, Row), {"id": 1}) == {"id": 1}


def test_a_time_of_a_subclass_in_a_model_arrives_as_a_datetime_also_in_a_flow(app):
    class Moment(dt.datetime): ...

    class Visit(pydantic.BaseModel):
        at: dt.datetime

    @app.task(name="visit")
    def visit() -> Visit:
        return Visit(at=Moment(2030, 1, 1, 12, tzinfo=dt.UTC))

    job = echo(app, Visit).enqueue(visit.prepare().output)
    app.drain()

    assert (job.result(0).at, type(job.result(0).at)) == (NOON, dt.datetime)


def test_a_duration_that_is_more_exact_than_a_timedelta_is_refused(app):
    class Nanoseconds(dt.timedelta):
        def __eq__(self, other):
            return False

        def __ne__(self, other):
            return True

        __hash__ = None

    with pytest.raises(BadArguments, match="more exact than a timedelta"):
        echo(app, dt.timedelta).enqueue(Nanoseconds(microseconds=1))


def test_a_frozen_time_arrives_as_a_real_one(app, monkeypatch):
    task, real = echo(app, Any), dt.datetime
    fake = type("FakeDatetime", (real,), {"__module__": "freezegun.api"})
    task.enqueue(NOON)
    for name, module in list(sys.modules.items()):  # as freezegun does
        for key in [key for key, value in vars(module).items() if value is real] if name.startswith("dibs") else ():
            monkeypatch.setattr(module, key, fake)

    assert repr(through_flow(app, task, [fake(2030, 1, 1, 12, tzinfo=dt.UTC)])) == repr([NOON])


@dataclasses.dataclass
class Order:
    id: int


class Buy(Order): ...


class Sell(Order): ...


@pytest.mark.parametrize("hint", [Buy | Sell, Order, list[Order] | Order])
def test_objects_of_two_classes_with_equal_fields_are_not_one_unique_job(app, hint):
    task = echo(app, hint, unique=True)

    buy, again, sell = (task.enqueue(kind(7)).id for kind in (Buy, Buy, Sell))

    assert buy == again != sell


def test_half_an_emoji_can_be_part_of_a_key(app):
    task = echo(app, str, unique=True, limit=Limit("one", running=1).by("value"))

    assert len({task.enqueue(text).id for text in ("\ud83d", "\ud83d", "\ud83e")}) == 2


def test_a_secret_whose_class_its_annotation_lacks_is_refused_at_the_enqueue(app, monkeypatch):
    monkeypatch.setenv("DIBS_SECRET_KEYS", OLD)

    with pytest.raises(BadArguments, match="its secret is annotated"):
        echo(app, Secret).enqueue(Secret(Order(7)))
    assert Secret(Order(7)).value == Order(7)
