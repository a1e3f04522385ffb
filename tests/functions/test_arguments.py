"""Ordinary values arrive unchanged, or the caller is told why not."""

import asyncio
import dataclasses
import datetime as dt
import functools
import os
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Address, IPv6Network
from pathlib import Path, PureWindowsPath
from typing import Any, TypedDict

import msgspec
import pytest

from dibs import BadArguments, Dibs, JobFailed

DAY = dt.date(2026, 5, 1)


@dataclasses.dataclass
class Tree:
    file: Path
    children: "list[Tree]"
    extra: Any = None


class Row(TypedDict):
    day: dt.date
    extra: dict


@pytest.fixture
def app():
    return Dibs("memory://")


def echo_task(app, hint):
    def echo(value):
        return value

    echo.__annotations__ = {} if hint is None else {"value": hint, "return": hint}
    return app.task(name="echo")(echo)


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Path, Path("a/ü b.png")),
        (Path | None, Path("/null")),
        (PureWindowsPath, PureWindowsPath("C:/a")),
        (os.PathLike[str], Path("a")),
        (str | Path, "./a/"),
        (dict[Path, list[IPv6Address | None]], {Path("a"): [IPv6Address("fe80::1%eth0"), None]}),
        (IPv4Interface, IPv4Interface("10.0.0.1/8")),
        (IPv4Network | IPv6Network | None, IPv6Network("2001:db8::/32")),
        (tuple[IPv4Address | IPv6Address, ...], (IPv4Address("10.0.0.1"), IPv6Address("::1"))),
        (Tree, Tree(Path("a"), [Tree(Path("b"), [], {"a": [1]})])),
        (Row, {"day": DAY, "extra": {"a": 1}}),
        (dict[int, Any], {1: [None, {"a": 1.5}]}),
        (tuple, (1, "a")),
        (None, {"a": [True, None]}),
    ],
    ids=str,
)
def test_a_value_arrives_and_returns_unchanged(app, hint, value):
    job = echo_task(app, hint).enqueue(value)

    app.drain()

    assert repr(job.result(0)) == repr(value)


@pytest.mark.parametrize(("hint", "value"), [(Path, 1), (IPv4Address, 1), (IPv4Address | IPv6Address, "secret")])
def test_a_value_that_is_not_a_path_or_an_address_is_refused(app, hint, value):
    with pytest.raises(BadArguments, match=r"'value'.*: (Expected `str`, got `int`|Invalid IPv6Address)\.$"):
        echo_task(app, hint).enqueue(value)


def test_each_kind_of_parameter_carries_its_value_also_from_a_coroutine(app):
    task = app.task(name="work")(lambda plain, *rest, named, **others: (plain, rest, named, others))

    job = asyncio.run(task.aenqueue(1, DAY, (DAY,), named={7: DAY}, a=1, b=DAY))
    app.drain()

    assert job.result(0) == (1, (DAY, (DAY,)), {7: DAY}, {"a": 1, "b": DAY})


@pytest.mark.parametrize(("hint", "value"), [(int, 1), (str | None, "a"), (None, 1.5), (dict, {"a": [1, {"b": 2}]})])
def test_plain_json_is_not_compared_part_by_part(app, monkeypatch, hint, value):
    monkeypatch.delattr("dibs.values.comparison.Comparison.find_fix")

    assert echo_task(app, hint).enqueue(value).status() == "ready"


@pytest.mark.parametrize("mark", ["pk", "id", "_sa_instance_state"])
def test_the_error_for_an_orm_object_suggests_its_id(app, mark):
    user = type("User", (), {mark: property(lambda _: pytest.fail("this would query the database"))})()

    with pytest.raises(BadArguments, match=r"User has no JSON form.*pass its id"):
        echo_task(app, None).enqueue([user])


def test_the_error_for_a_row_of_sqlalchemy_suggests_its_id(app):
    row = type("Row", (), {"__module__": "sqlalchemy.engine.row"})()

    with pytest.raises(BadArguments, match="pass its id"):
        echo_task(app, None).enqueue(row)


def test_very_deep_json_is_one_line_as_an_argument_and_as_a_result(app):
    deep = msgspec.Raw(b"[" * 500_000 + b"]" * 500_000)
    job = app.task(name="deep")(lambda: deep).enqueue()
    app.drain()

    with pytest.raises(BadArguments, match=r"^.{,110}nested too deeply\.$"):
        echo_task(app, None).enqueue(deep)
    with pytest.raises(JobFailed, match="nested too deeply"):
        job.result(0)
    with pytest.raises(BadArguments, match="nested too deeply"):
        app.read_result("unknown", bytes(deep))


def year(day: dt.date) -> int:
    return day.year


@pytest.mark.parametrize(
    "function",
    [
        functools.partial(year),
        functools.cache(year),
        functools.partial(functools.cache(year)),
        functools.cache(functools.partial(year)),
        functools.wraps(functools.partial(year))(lambda day: day.year),
        staticmethod(year),
        Dibs("memory://").task(year),
    ],
    ids=range(7),
)
def test_a_wrapped_function_keeps_its_annotations(app, function):
    job = app.task(name="year")(function).enqueue(DAY)

    app.drain()

    assert job.result(0) == 2026


def test_an_annotation_may_name_a_class_that_is_defined_later(app):
    module = {"app": app, "__name__": "shop"}
    exec("@app.task\ndef year(day: Later): return day.year\nfrom datetime import date as Later", module)

    job = module["year"].enqueue(DAY)
    app.drain()

    assert job.result(0) == 2026
