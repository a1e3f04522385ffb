"""Unique and limited jobs in a sandbox."""

from datetime import UTC, datetime

import pytest

from dibs import Limit
from dibs.errors import UsageError


def test_blocked_jobs_start_no_worker_and_hide_no_later_job(sandbox, app):
    events, began = [], sandbox.now
    app.on_start(lambda: events.append("start"))
    blocked = app.task(name="blocked", limit=Limit("closed", running=1))(lambda: None)
    later = app.task(name="later", unique=True)(lambda: events.append((sandbox.now - began).total_seconds()))
    app.broker.gate.override("closed", 0)
    blocked.enqueue()
    blocked.using(delay=4).enqueue()
    later.using(delay=9).enqueue()

    sandbox.advance(20)

    assert events == ["start", 9]


def test_a_clock_beyond_their_range_is_refused(sandbox, app):
    sandbox.now = datetime(3500, 1, 1, tzinfo=UTC)
    app.task(name="unique", unique=True)(lambda: None).enqueue()

    with pytest.raises(UsageError, match="year 2999"):
        sandbox.drain()
