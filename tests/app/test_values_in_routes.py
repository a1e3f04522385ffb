"""A FastAPI route can return every public value, whatever its annotation is."""

import asyncio
import copy
import datetime as dt
import inspect
import json
import subprocess
import sys
from types import UnionType
from typing import Any, Literal, Union, get_args, get_origin, get_type_hints

import httpx
import pydantic
import pytest
from fastapi import FastAPI

import dibs
import dibs.testing
from dibs import Cron, DeadLetter, Every, Job, JobInfo, Message, Page, Progress

#: Services, and declarations that dibs never reports. A prepared call has no JSON form on purpose.
NO_VALUES = {"Dibs", "Control", "Schedules", "Sandbox", "Task", "CurrentJob", "JobCall", "Prepared"}
NO_VALUES |= {"TaskOptions", "Limit", "Unique", "Header", "Checkpoint"}
PUBLIC = [
    getattr(module, name) for module in (dibs, dibs.testing) for name in module.__all__ if name not in NO_VALUES
]
VALUES = [kind for kind in PUBLIC if inspect.isclass(kind) and not issubclass(kind, BaseException)]
SAMPLES = {
    str: "text",
    int: 2,
    float: 2.5,
    bool: False,
    bytes: b"\xff{}",
    Any: [1],
    dt.datetime: dt.datetime(2030, 1, 1, tzinfo=dt.timezone(dt.timedelta(hours=1))),
    Cron: Cron("0 9 * * *"),
    Every: Every(minutes=5),
    Job: Job("id-1", None, "shop.send", "mail"),
}


def sample(kind, above=()):
    """Return a value in which every public field is filled, at any depth."""
    origin, parts = get_origin(kind), get_args(kind)
    if kind in SAMPLES:
        return SAMPLES[kind]
    if origin is Literal:
        return parts[0]
    if origin in (Union, UnionType):
        return None if above.count(parts[0]) > 1 else sample(parts[0], above)
    if origin is dict:
        return {"key": sample(parts[1], above)}
    if origin is not None:
        return origin([sample(parts[0], above)])
    fields = {name: each for name, each in get_type_hints(kind).items() if not name.startswith("_")}
    return kind(**{name: sample(each, (*above, kind)) for name, each in fields.items()})


def answer(value, annotation=None, path="/", **options):
    api = FastAPI()
    api.get("/", response_model=annotation, **options)(lambda: value)
    client = httpx.AsyncClient(transport=httpx.ASGITransport(api), base_url="http://app")  # it opens no socket
    return asyncio.run(client.get(path)).raise_for_status().json()


@pytest.mark.parametrize("kind", VALUES)
def test_a_value_has_the_same_json_with_and_without_an_annotation(kind):
    value, model = sample(kind), pydantic.create_model("Model", value=(kind | None, None))

    plain = answer(value)

    assert answer(value, kind) == answer(value, Any) == answer(value, Progress | kind | str) == plain
    assert answer({"value": value}, dict) == answer(model(value=value), model) == {"value": plain}
    schemas = answer(None, list[kind], "/openapi.json")["components"]["schemas"]
    assert list(schemas[kind.__name__]["properties"]) == list(plain)
    assert not any(name.startswith("_") for name in plain)


def test_fields_keep_their_names_and_bytes_become_text():
    shown = answer(sample(JobInfo))

    assert shown["progress"] == {"done": 2.5, "total": 2.5, "note": "text"}
    assert shown["body"] == "\\xff{}"
    assert answer(sample(Job), Job[int]) == {"id": "id-1", "task": "shop.send", "queue": "mail"}
    assert answer(sample(Every), Cron | Every) == {"catch_up": "last", "interval": 300, "overlap": False}


@pytest.mark.parametrize("annotation", [None, Any, DeadLetter])
def test_a_private_letter_shows_neither_arguments_nor_headers(annotation):
    message = Message(body=b'"secret"', queue="mail", id="id-1", headers={"token": "secret"}, is_private=True)

    shown = answer(DeadLetter(message=message, reason="failed", error="KeyError", died=1, worker=None), annotation)

    assert "secret" not in str(shown)


def test_the_json_of_a_job_from_before_steps_is_still_valid():
    older = {name: value for name, value in answer(sample(JobInfo)).items() if name != "steps"}

    assert pydantic.TypeAdapter(JobInfo).validate_json(json.dumps(older))["id"] == "text"


def test_a_route_can_select_fields():
    assert answer(sample(JobInfo), JobInfo, response_model_include={"id"}) == {"id": "text"}
    assert "body" not in answer(sample(JobInfo), JobInfo, response_model_exclude={"body"})


def test_values_behave_as_usual_outside_a_route():
    model = pydantic.create_model("Model", value=(Progress, ...))

    assert model(value=Progress(8)).model_dump() == {"value": Progress(8)}
    assert dict(Progress(8)) == {"done": 8, "total": None, "note": ""}
    assert copy.deepcopy(sample(dibs.ScheduleInfo)) == sample(dibs.ScheduleInfo)
    with pytest.raises(TypeError):
        iter(sample(Page))


def test_inspecting_a_value_does_not_import_pydantic():
    code = "import dibs, inspect, sys; inspect.getmembers(dibs.Progress(1)); sys.exit('pydantic' in sys.modules)"

    subprocess.run([sys.executable, "-c", code], check=True)
