"""Waits and dates beyond the limits of Windows: 49.7 days, and the year 3000."""

import datetime as dt
import threading
from contextlib import closing

import pytest

from dibs import Dibs
from dibs.model.message import to_datetime
from dibs.worker.executor.runs.alarms import Alarms
from tests.support.waiting import TIMEOUT

YEAR = 365 * 86400


@pytest.fixture
def app():
    with closing(Dibs("memory://")) as made:
        yield made


@pytest.mark.parametrize("delay", [YEAR, 1e12])
def test_a_far_alarm_does_not_end_the_later_ones(delay):
    alarms = Alarms()
    alarms.set(delay, lambda: None)

    for _ in range(2):  # the thread waits for the far one in between
        rung = threading.Event()
        alarms.set(0, rung.set)

        assert rung.wait(TIMEOUT)


def test_a_result_can_be_awaited_for_a_year(app):
    job = app.task(name="answer")(lambda: 42).enqueue()
    app.drain()

    assert job.result(timeout=YEAR) == 42


def test_a_job_can_expire_in_the_year_9999(app):
    never = dt.datetime(9999, 1, 1, tzinfo=dt.UTC)

    job = app.task(name="answer")(lambda: 42).using(expires=never).enqueue()

    assert job.info().expires_at == never


def test_a_time_beyond_all_dates_is_the_last_date():
    assert to_datetime(2**63 - 1) == dt.datetime(9999, 12, 31, 23, 59, 59, 999_000, dt.UTC)
