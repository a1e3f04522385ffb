"""`Header` in a sandbox, and in a declared schedule."""

from dibs import Every, Header, current_job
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
