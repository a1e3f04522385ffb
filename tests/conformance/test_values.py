"""A value arrives as it was sent through every broker, and other programs see its plain JSON."""

import datetime as dt
import json
from dataclasses import dataclass
from decimal import Decimal
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel

from dibs import Checkpoint, Ended, Every, Snooze, Stream, current_job, step
from tests.conformance.flowing import Mill
from tests.support.waiting import TIMEOUT

ODD = {7: (Decimal("9.90"), float("inf")), "at": dt.datetime(2030, 3, 28, 9, tzinfo=ZoneInfo("Europe/Berlin"))}
PLAIN = {"7": ["9.90", None], "at": "2030-03-28T09:00:00+01:00"}
levels = Stream[dict]("levels")


class Patch(BaseModel):
    name: str | None = None
    email: str | None = None


@dataclass
class Price:
    amount: Decimal


@step
def look_up(value: dict) -> dict:
    levels.write(value)
    return value


@pytest.fixture
def mill(app):
    return Mill(app)


def test_an_argument_a_step_an_item_and_a_result_arrive_and_are_shown_as_plain_json(mill):
    seen = []

    @mill.app.task(name="work")
    def work(value: dict) -> dict:
        seen.append(look_up(value))
        if not current_job().snoozes:
            raise Snooze(0)
        return value

    job = work.enqueue(ODD)
    result = mill.result(job)

    items = [item for chunk in job.stream(levels) for item in chunk.items]
    assert repr([*seen, *items, result]) == repr([ODD] * 4)
    assert json.loads(job.info().result) == json.loads(job.info().body)["args"][0] == PLAIN
    event = next(event for event in job.stream(levels).sse() if b"items" in event)
    assert json.loads(event.partition(b"data: ")[2])["items"] == [PLAIN]


def test_a_result_is_read_later_by_its_id(mill):
    job = mill.app.task(name="odd")(lambda: ODD).enqueue()
    mill.drain("done", job)

    assert repr(mill.app.job(job.id).result(TIMEOUT)) == repr(ODD)


def test_a_checkpoint_arrives_in_a_later_run(mill):
    @mill.app.task(name="work")
    def work(*, saved: Checkpoint[dict] = Checkpoint({})) -> str:
        if not saved.value:
            saved.save(ODD)
            raise Snooze(0)
        return repr(saved.value)

    assert mill.result(work.enqueue()) == repr(ODD)


def test_the_inputs_of_a_flow_arrive_whatever_their_reader_annotates(mill):
    app = mill.app
    odd = app.task(name="odd")(lambda: ODD)

    @app.task(name="price")
    def price() -> Price:
        return Price(Decimal("9.90"))

    @app.task(name="patch")
    def patch() -> Patch:
        return Patch(name="Ada")

    @app.task(name="gather")
    def gather() -> Any:
        return (odd.prepare().output, {1: price.prepare().output})

    @app.task(name="report")
    def report(loose, fields: dict, model: Patch, ended: Ended[Any]) -> str:
        return repr([loose, fields, model.model_fields_set, ended.result()])

    job = report.enqueue(
        [gather.prepare().output, b"a"], price.prepare().output, patch.prepare().output, odd.prepare().ended
    )

    wanted = [[(ODD, {1: Price(Decimal("9.90"))}), b"a"], {"amount": Decimal("9.90")}, {"name"}, ODD]
    assert mill.result(job) == repr(wanted)


def test_the_job_of_a_schedule_gets_its_arguments_as_they_were_put(mill):
    show = mill.app.task(name="show")(repr)

    mill.app.schedules.put("daily", Every(days=1), show.prepare(ODD))
    job = mill.app.schedules.run("daily")

    mill.drain("done", job)
    assert job.result(TIMEOUT) == repr(ODD)
