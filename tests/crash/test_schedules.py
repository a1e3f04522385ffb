"""Schedules with real workers. `python -m bench.features.schedule_proof` runs the first test at full size."""

import time
from calendar import monthrange
from datetime import datetime

import pytest

from dibs import Cron, Every
from tests.schedules.fleet import Fleet, prove
from tests.support.waiting import until


@pytest.fixture
def fleet(shared_world, tmp_path):
    with Fleet(shared_world.url, tmp_path) as fleet:
        yield fleet


def test_no_tick_is_lost_or_enqueued_twice_in_kills_a_freeze_and_a_deployment(fleet):
    due, runs = prove(fleet, schedules=8, kills=2)

    assert len(due) > 50
    assert due <= runs.keys()
    assert set(runs.values()) == {1}


def test_a_burst_worker_runs_the_ticks_that_are_due_and_ends(fleet, monkeypatch):
    with monkeypatch.context() as past:
        past.setattr(time, "time_ns", lambda: 10**18)
        fleet.app.schedules.put("due", Every(days=15_000), fleet.note.prepare())

    assert fleet.start("later:3000000000", "--burst").wait(120) == 0

    assert fleet.runs() == {"due@2011-01-26T00:00:00Z": 1}
    until(lambda: [[tick.status for tick in each.ticks] for each in fleet.app.schedules] == [["done"], []])


def test_a_worker_runs_the_ticks_at_the_ends_of_a_month(fleet, monkeypatch):
    with monkeypatch.context() as past:
        past.setattr(time, "time_ns", lambda: 10**18)
        for name, days in {"last": "L * *", "monday": "* * MON#1", "friday": "* * FRIL"}.items():
            fleet.app.schedules.put(name, Cron(f"0 9 {days}"), fleet.note.prepare())

    assert fleet.start("", "--burst").wait(120) == 0

    friday, last, monday = (datetime.fromisoformat(job.partition("@")[2]) for job in sorted(fleet.runs()))
    assert last.day == monthrange(last.year, last.month)[1]
    assert (f"{monday:%a}", monday.day <= 7) == ("Mon", True)
    assert (f"{friday:%a}", friday.day + 7 > monthrange(friday.year, friday.month)[1]) == ("Fri", True)
