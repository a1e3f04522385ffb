"""The options `unique=`, `limit=` and `using(key=...)`, and the keys that they give a call."""

import datetime as dt
import uuid
from dataclasses import dataclass

import msgspec
import pydantic
import pytest

from dibs import BadOption, Dibs, Header, Limit, RetryIn, Unique
from dibs.app import make_runner
from dibs.model.keys import KEYS, read_keys

API = Limit("api", running=2)
SENTINEL = object()


@dataclass
class Filter:
    ids: set[int]
    page: int = 1


class Model(pydantic.BaseModel):
    ids: set[int]


class Add(msgspec.Struct, tag=True):
    ids: set[int]


class Remove(Add):
    pass


def work(a, b=2, *rest, c=SENTINEL, **others):
    pass


def register(function=work, **options):
    return Dibs("memory://").task(name="work", **options)(function)


def taking(annotation):
    def function(value):
        pass

    function.__annotations__ = {"value": annotation}
    return function


def keys(task, *args, **kwargs):
    return read_keys(task.prepare(*args, **kwargs).message.headers)


def ordered_set(*members):
    return set(members)  # 0 and 8 collide, so they keep this order


@pytest.mark.parametrize("running", [0, -1, 1.5, 2.0, float("nan"), True, "2", None, 10**30])
def test_a_limit_must_be_a_positive_integer(running):
    with pytest.raises(BadOption, match=f"must be an (integer from 1|int, not {type(running).__name__})"):
        Limit("api", running=running)


@pytest.mark.parametrize(
    ("declare", "text"),
    [
        (lambda: Limit("", running=1), "limit name"),
        (lambda: Limit("a\n", running=1), "limit name"),
        (API.by, "name of a parameter"),
        (lambda: Unique(while_running="drop"), '"skip"'),
        (lambda: register(unique="z"), "not a parameter"),
        (lambda: register(unique=""), "not a parameter"),
        (lambda: API.by(()), "name of a parameter"),
        (lambda: register(unique="a.id"), r"using\(key="),
        (lambda: register(unique=lambda a: a.id), r"using\(key="),
        (lambda: Header(""), "1 to 255 bytes"),
        (lambda: Header("dibs-keys"), "1 to 255 bytes"),
        (lambda: Header(7), "must be a str"),
        (lambda: register(tags=Header("a b")), "Invalid tag name"),
        (lambda: register(tags=("a", Header("a"))), "same tag"),
        (lambda: register(unique=1), "name of a parameter"),
        (lambda: register(unique={"a", "b"}), "tuple"),
        (lambda: register(limit=API.by("a", "z")), "not a parameter"),
        (lambda: register(limit=0), "one Limit"),
        (lambda: register(limit=[API, None]), "one Limit"),
        (lambda: register().using(key=object()), "JSON"),
        (lambda: register().using(key=""), "empty"),
    ],
)
def test_invalid_options_are_refused_at_once(declare, text):
    with pytest.raises(BadOption, match=text):
        declare()


def test_a_limit_has_one_number_per_app():
    app = Dibs("memory://")
    app.task(name="a", limit=API)(work)
    app.task(name="b", limit=Limit("api", running=2).by("a"))(work)

    with pytest.raises(BadOption, match="running=3 for task c, but running=2"):
        app.task(name="c", limit=Limit("api", running=3))(work)
    assert "c" not in app.tasks


def test_the_form_of_a_call_does_not_change_its_key():
    task = register(unique=True)

    assert keys(task, 1) == keys(task, 1, 2) == keys(task, b=2, a=1)
    assert keys(task, 1, x=1, y=2) == keys(task, 1, y=2, x=1)
    different = [keys(task, 1), keys(task, 1, 2, 3), keys(task, 1, c=None), keys(task, 1, x=1), keys(task, 2, 1)]
    assert len({each.unique for each in different}) == 5


@pytest.mark.parametrize(
    ("annotation", "one", "other"),
    [
        (dict, {"a": 1, "b": {"c": 1, "d": 2}}, {"b": {"d": 2, "c": 1}, "a": 1}),
        (dict[int, int], {10: 1, 9: 2}, {9: 2, 10: 1}),
        (set[int | str | None], ordered_set(0, 8, "a", None), [None, "a", 8, 0]),
        (float, 7, 7.0),
        (uuid.UUID, uuid.UUID(int=255), str(uuid.UUID(int=255)).upper()),
        (dt.date, dt.date(2026, 1, 2), "2026-01-02"),
        (Filter, Filter(ordered_set(0, 8)), {"ids": [8, 0]}),
        (Model, Model(ids=[0, 8]), Model(ids=[8, 0])),
        (list[Add], [Add(ordered_set(0, 8))], (Add(ordered_set(8, 0)),)),
    ],
)
def test_equal_arguments_give_equal_keys_in_producer_and_worker(annotation, one, other):
    app = Dibs("memory://")
    task = app.task(name="work", unique=True, limit=API.by("value"))(taking(annotation))

    requeued = make_runner(app).begin(msgspec.structs.replace(task.prepare(other).message, headers={}))

    assert keys(task, one) == keys(task, other)
    assert read_keys(requeued.message.headers) == msgspec.structs.replace(keys(task, one), is_late=True)


def test_a_set_that_arrives_as_a_list_has_no_order():
    task = register(taking(list[int]), unique=True)

    assert keys(task, ordered_set(0, 8)) == keys(task, ordered_set(8, 0))


def test_different_arguments_give_different_keys():
    task, tagged = register(unique="a"), register(taking(Add | Remove), unique=True)
    values = [1, "1", True, None, "null", 1.5, [1, 2], [2, 1], [[1, 2]], 10**30, "ü" * 10**5, "ü" * 10**5 + "!"]

    assert len({keys(task, value).unique for value in values}) == len(values)
    assert keys(tagged, Add({1})).unique != keys(tagged, Remove({1})).unique


def test_a_key_by_hand_replaces_only_the_unique_key():
    task = register(unique=Unique("a", while_running="skip"), limit=API.by("a"))

    by_hand = keys(task.using(key=7).using(priority=1), 1)

    assert (by_hand.unique, by_hand.skips, by_hand.by) == (keys(task, 7).unique, True, keys(task, 1).by)
    assert keys(task.using(key=7).using(key=None), 1) == keys(task, 1)
    assert register(unique=False).using(key=None).prepare(1).message.headers == {}


def test_the_stored_form_never_changes():
    assert register(unique="a", limit=API).prepare(7).message.headers[KEYS] == {
        "unique": "22c72a33736d7bf6ec21f729524276e1",
        "unique_label": "a=7",
        "limit": "api",
        "by": "52ceb2e8a7d0e5474861062749ccd46e",
        "running": 2,
    }


def test_a_worker_adds_missing_keys_and_replaces_outdated_ones():
    app = Dibs("memory://")
    app.task(name="work", unique="a", limit=Limit("renamed", running=1))(work)

    requeued = make_runner(app).begin(register(limit=API).prepare(7).message).message

    assert (requeued.headers[KEYS]["limit"], requeued.headers[KEYS]["unique_label"]) == ("renamed", "a=7")
    assert not isinstance(make_runner(app).begin(requeued), RetryIn)


@pytest.mark.parametrize("header", [None, "x", [], {}, {"unique": 7}, {"unique": "a:"}, {"limit": "a\0"}])
def test_an_invalid_header_counts_as_no_keys(header):
    assert read_keys({KEYS: header}) is None
