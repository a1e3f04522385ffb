"""Each option of a task holds for a job that waits behind a busy worker, whether SQL or Python has enqueued it."""

from contextlib import closing

import psycopg
import pytest

from tests.support.sql_calls import enqueue, warnings_of
from tests.support.waiting import TIMEOUT, until
from tests.support.workers import Worker

APP = """
import pathlib, time
from dibs import Dibs, Limit, Unique
app = Dibs()

@app.task(name="block")
def block():
    pathlib.Path("blocked").touch()
    while not pathlib.Path("free").exists():
        time.sleep(0.01)

def work(key: str, number: int = 1) -> int:
    with open("diary", "a") as diary:
        print(f"{key}{number}", file=diary)
    return number

for name, options in dict(
    ordered=dict(limit=Limit("books", ordered=True).by("key")),
    fair=dict(fair="key"),
    urgent=dict(fair="key", priority=9),
    tagged=dict(tags="key"),
    limited=dict(limit=(Limit("pool", running=1), Limit("hourly", rate=1, per=3600).by("key"))),
    metered=dict(limit=Limit("points", rate=10, per=86400, burst=10).cost("number")),
    unique=dict(unique=True, limit=Limit("pool", running=1)),
    debounced=dict(unique=Unique(by="key", debounce=0.001), fair="key"),
    expiring=dict(expires=0.001, limit=Limit("pool", running=1)),
).items():
    app.task(name=name, **options)(work)
"""


class Shop:
    """Its worker's only slot is taken until `finish`."""

    def __init__(self, app, connection, folder):
        self.app, self._connection, self._folder = app, connection, folder

    def call(self, task, key, number=None, **options):
        arguments = {"key": key} | ({} if number is None else {"number": number})
        if self._connection is None:
            return self.app.tasks[task].using(**options).enqueue(**arguments)
        return self.app.job(enqueue(self._connection, task, arguments, **options))

    def finish(self, *jobs):
        """Wait for these jobs, and return all runs so far."""
        (self._folder / "free").touch()
        for job in jobs:
            job.result(TIMEOUT)
        return (self._folder / "diary").read_text().split()


@pytest.fixture(params=["sql", "python"])
def shop(postgres_world, tmp_path, monkeypatch, request):
    (tmp_path / "shop.py").write_text(APP)
    monkeypatch.setenv("DIBS_URL", postgres_world.url)
    exec(APP, names := {})
    with (
        Worker("shop:app", "-p", "1", "-c", "1", directory=tmp_path / "logs", env={}, cwd=tmp_path) as worker,
        closing(names["app"]) as app,
        psycopg.connect(postgres_world.url, autocommit=True) as connection,
    ):
        warnings = warnings_of(connection)
        app.tasks["block"].enqueue()
        until((tmp_path / "blocked").exists)
        yield Shop(app, connection if request.param == "sql" else None, tmp_path)
    assert warnings == []
    assert "waiting jobs updated" not in worker.log


def test_an_ordered_job_waits_for_a_delayed_one_whatever_its_priority_and_producer(shop):
    first = shop.call("ordered", "a", 1, delay=3600)
    shop.app.tasks["ordered"].enqueue("a", 2)
    last = shop.call("ordered", "a", 3, priority=9)

    assert shop.finish(shop.call("ordered", "b", priority=0)) == ["b1"]
    shop.app.control.retry(first.id)

    assert shop.finish(last) == ["b1", "a1", "a2", "a3"]


def test_tenants_take_turns_within_their_priority(shop):
    jobs = [shop.call("fair", key, number) for key, count in (("a", 30), ("b", 2)) for number in range(count)]
    shop.call("urgent", "c")

    assert shop.finish(*jobs)[:6] == ["c1", "a0", "b0", "a1", "b1", "a2"]


def test_a_tag_finds_ready_and_delayed_jobs(shop):
    jobs = [shop.call("tagged", "a"), shop.call("tagged", "a", delay=3600)]
    shop.call("tagged", "b")

    assert {job.id for job in shop.app.jobs(tags={"key": "a"}).jobs} == {job.id for job in jobs}


def test_limits_and_costs_count_waiting_jobs_and_hold_them_back(shop):
    jobs = [shop.call("limited", "a", 1), shop.call("metered", "m", 10)]
    shop.call("limited", "a", 2)
    shop.call("metered", "m", 9)

    waiting = {limit.name: limit.waiting for limit in shop.app.broker.gate.report().limits if limit.waiting}
    assert waiting == {"pool": 2, "hourly": 2, "points": 2}
    assert sorted(shop.finish(*jobs, shop.call("limited", "b", priority=0))) == ["a1", "b1", "m10"]


def test_duplicates_are_merged_and_a_late_job_expires(shop):
    late = shop.call("expiring", "e", delay=0.01)
    jobs = [shop.call("unique", "u"), shop.call("unique", "u", 1)]
    jobs += [shop.call("debounced", "d", number) for number in range(3)]

    assert sorted(shop.finish(*jobs)) == ["d2", "u1"]
    until(lambda: late.status() == "dead")


def test_an_operator_ends_a_delay_pauses_and_cancels_before_any_worker_has_seen_the_job(shop):
    cancelled, delayed = shop.call("ordered", "a", 1), shop.call("ordered", "a", 2, delay=3600)
    paused = shop.call("fair", "p")

    assert cancelled.cancel() == "cancelled"
    assert shop.app.control.retry(delayed.id) == 1
    shop.app.control.pause_task("fair")

    assert paused.status() == "delayed"
    assert shop.finish(delayed) == ["a2"]
    shop.app.control.resume_task("fair")
    assert shop.finish(paused) == ["a2", "p1"]
