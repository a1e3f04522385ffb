"""`Header` in a sandbox, and in a declared schedule."""

import pytest

from dibs import BadOption, Every, Header, current_job
from dibs.model.keys import DRAFT


def test_the_ticks_and_calls_of_two_tenants_are_separate_jobs(sandbox, app):
    runs = []

    @app.task(name="sync", unique=Header("tenant"), tags=Header("tenant"))
    def sync():
        job = current_job()
        runs.append((job.tags["tenant"], DRAFT in job._message.headers))

    for name in "ab":
        app.schedules.declare(name, Every(minutes=1), sync.using(headers={"tenant": name}).prepare())
    for name in "cdc":
        sync.using(headers={"tenant": name}).enqueue()
    sandbox.advance(90)

    assert sorted(runs) == [(name, False) for name in "abcd"]


def test_a_declared_schedule_needs_a_declared_header_which_may_follow_it(sandbox, app):
    runs = []
    sync = app.task(name="sync", unique=True)(lambda: runs.append(current_job().headers["tenant"]))
    for name in "ab":
        app.schedules.declare(name, Every(minutes=1), sync.using(headers={"tenant": name}).prepare())
    with pytest.raises(BadOption, match="in_unique_key=True"):
        app.schedules.run("a")

    app.header("tenant", in_unique_key=True)
    sandbox.advance(90)

    assert sorted(runs) == ["a", "b"]
