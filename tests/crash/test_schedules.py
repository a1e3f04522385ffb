"""Schedules with real workers. `python -m bench.features.schedule_proof` runs the first test at full size."""

import time

import pytest

from dibs import Every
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
