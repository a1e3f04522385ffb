"""Workers come and go as in a deployment, and no job is left behind."""

from contextlib import ExitStack, closing

import pytest

from dibs import Dibs, JobFailed
from tests.support.remote import RemoteConsumer
from tests.support.sql_calls import enqueue
from tests.support.waiting import TIMEOUT, until
from tests.support.workers import Worker

SHOP = """
import os
from dibs import Dibs
app = Dibs(namespace=os.environ["SPACE"], unknown_task_limit=float(os.environ["LIMIT"]))

@app.task(name="welcome")
def welcome(address): return "old"

app.task(name="once", unique="address")(lambda address: "old")

if os.environ["CODE"] == "new":
    app = Dibs(namespace=app.namespace)
    app.task(name="welcome")(lambda address, language="en": language)
    app.task(name="once", unique="address")(lambda address, language="en": language)
"""
on_postgres = pytest.mark.parametrize("shared_world", ["postgres"], indirect=True)


@pytest.fixture
def app(shared_world):
    with closing(Dibs(shared_world.url, namespace=getattr(shared_world, "namespace", ""))) as made:
        yield made


@pytest.fixture
def welcome(app):
    return app.task(name="welcome")(lambda address, language="en": language)


@pytest.fixture
def start(shared_world, tmp_path):
    (tmp_path / "shop.py").write_text(SHOP)
    space = getattr(shared_world, "namespace", "")

    def start(code, *options, limit="3600"):
        env = {"DIBS_URL": shared_world.url, "SPACE": space, "CODE": code, "LIMIT": limit}
        worker = Worker("shop:app", "-p", "1", *options, directory=tmp_path / "logs", env=env, cwd=tmp_path)
        return stack.enter_context(worker).wait_ready()

    with ExitStack() as stack:
        yield start


def test_an_old_worker_passes_a_job_with_a_new_parameter_on(welcome, start):
    old = start("old")
    jobs = [welcome.enqueue("ada", language="de"), welcome.enqueue("ada", "fr")]
    until(lambda: all(job.id in old.log for job in jobs))

    start("new")

    assert [job.result(TIMEOUT) for job in jobs] == ["de", "fr"]
    assert [job.info().attempt for job in jobs] == [1, 1]


def test_a_valid_call_is_not_merged_into_a_job_that_is_passed_on(app, start):
    once = app.task(name="once", unique="address")(lambda address, language="en": language)
    old = start("old")
    newer = once.enqueue("ada", language="de")
    until(lambda: old.log.count(f"job={newer.id}") >= 2)  # the first requeue is stored

    assert once.enqueue("ada").result(TIMEOUT) == "old"

    start("new")
    assert newer.result(TIMEOUT) == "de"


@on_postgres
def test_an_unknown_argument_from_sql_or_from_before_the_worker_is_dead_at_once(shared_world, app, welcome, start):
    earlier = welcome.enqueue("ada", language="de")
    start("old")
    with shared_world.connect() as connection:
        from_sql = enqueue(connection, "welcome", {"address": "ada", "language": "de"})

    for job_id in (earlier.id, from_sql):
        with pytest.raises(JobFailed, match="bad-arguments"):
            app.job(job_id).result(TIMEOUT)


@pytest.mark.parametrize("shared_world", ["sqlite"], indirect=True)
def test_a_job_that_no_worker_accepts_dies_after_the_limit(welcome, start):
    start("old", limit="0.1")

    job = welcome.enqueue("ada", language="de")

    until(lambda: job.status() == "dead")
    assert (job.info().reason, "older than the job's caller" in job.info().error) == ("bad-arguments", True)


@on_postgres
@pytest.mark.parametrize("options", [["--burst"], ["--max-idle", "0.1"]], ids=["burst", "max-idle"])
def test_a_short_lived_worker_recovers_a_job_after_a_restart_of_the_database(shared_world, welcome, start, options):
    job = welcome.enqueue("ada")
    doomed = RemoteConsumer(shared_world.url, "", ["default"], limit=1)
    assert len(doomed.receive(1)) == 1
    doomed.kill()
    # As after a restart: the free lock proves nothing, and the lease begins again.
    shared_world.sql("UPDATE dibs.dibs_sessions SET boot = boot - interval '1 day', lease = '1 hour'")

    worker = start("new", *options)
    until(lambda: "silent worker" in worker.log)
    shared_world.sql("UPDATE dibs.dibs_sessions SET lease = '1 ms' WHERE worker = 1")

    assert worker.wait() == 0
    assert job.status() == "done"
