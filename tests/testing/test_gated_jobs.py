"""Unique and limited jobs in a sandbox."""

from datetime import UTC, datetime

from dibs import Limit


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


def test_they_run_at_any_date(sandbox, app):
    sandbox.now = datetime(3500, 1, 1, tzinfo=UTC)
    job = app.task(name="unique", unique=True)(lambda: 7).using(delay=10).enqueue()

    sandbox.advance(10)

    assert job.result(0) == 7
