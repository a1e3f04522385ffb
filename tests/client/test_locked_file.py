"""A call ends by its own timeout while another program has SQLite's write lock."""

import sqlite3
from contextlib import closing

import pytest

from tests.support.timed_calls import assert_timeouts_hold, begin, make_app
from tests.support.waiting import TIMEOUT

pytestmark = pytest.mark.parametrize("world", ["sqlite"], indirect=True)


@pytest.fixture
def app(world):
    with closing(make_app(world, world.url)) as app:
        app.tasks["work"].using(id="waiting").enqueue()
        yield app


def lock(app):
    holder = sqlite3.connect(app.broker.location, isolation_level=None)
    holder.execute("BEGIN IMMEDIATE")
    return closing(holder)


def test_timeouts_hold_while_a_new_queue_cannot_be_declared(app):
    with lock(app):
        app.task(name="other", queue="new")(lambda: None)

        assert_timeouts_hold(app)


def test_a_result_is_read_while_another_thread_has_the_connection(app):
    app.job("waiting").cancel()

    with app.broker._engine.session():
        assert "cancelled" in str(begin(app.job("waiting").result, 1).exception(TIMEOUT))
