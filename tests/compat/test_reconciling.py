"""A deployment that changes a task while a worker of a released version still runs."""

import json
from contextlib import ExitStack, closing

import pytest

from dibs import Dibs
from tests.compat.releases import NEWEST
from tests.compat.test_versions import Version
from tests.support.waiting import TIMEOUT, until

APP = """
import os, dibs
app = dibs.Dibs(namespace={!r})
limit = dibs.Limit("vendor", rate=1, per=3600) if os.environ["DIBS_TEST_VERSION"] == "old" else None

@app.task(name="call", queue="calls", limit=limit)
def call() -> None: ...

@app.task(name="refused", limit=dibs.Limit("api", running=1))
def refused() -> None:
    if dibs.current_job().attempt == 1:
        raise dibs.Retry(delay=3600, pause_limit=True)
"""
RENAMED = """
import os, dibs
app = dibs.Dibs(namespace={!r})

@app.task(name="call", limit=dibs.Limit(os.environ["DIBS_TEST_VERSION"], ordered=True))
def call() -> None: ...
"""
ENQUEUE = """
from shop import call, refused
refused.using(id="refused").enqueue()
for job in ("first", "second", "unwanted"):
    call.using(id=job, tags={"name": job}).enqueue()
"""


def delayed_by_limit(app):
    return {each.name: each.delayed for each in app.broker.gate.report().limits if each.delayed}


@pytest.mark.parametrize("shared_world", ["sqlite", "postgres", "rabbitmq"], indirect=True)
def test_old_jobs_leave_a_removed_rate_and_the_old_version_reads_the_overrules(shared_world, tmp_path):
    namespace = getattr(shared_world, "namespace", "")
    (tmp_path / "shop.py").write_text(APP.format(namespace))
    variables = {"DIBS_URL": shared_world.url, "DIBS_APP": "shop:app", "PYTHONPATH": str(tmp_path)}
    old, new = (Version(name, tmp_path, variables, "0.3.0") for name in ("old", "new"))

    with closing(Dibs(shared_world.url, namespace=namespace)) as app, ExitStack() as old_worker:
        old.python("-c", ENQUEUE)
        # In "calls", it would race the new worker, and give each job that it receives the rate again.
        old_worker.enter_context(old.worker("shop:app", "-q", "default"))
        until(lambda: app.job("refused").status() == "delayed")
        assert app.control.cancel(tags={"name": "unwanted"}) == 1

        with new.worker("shop:app"):
            if shared_world.name == "rabbitmq":
                old_worker.close()  # only the owner can reconcile
            until(lambda: app.job("first").status() == app.job("second").status() == "done")
            assert app.control.resume_limit("api") == app.control.retry("refused") == 1
            app.job("refused").result(TIMEOUT)

    records = json.loads(old.dibs("audit", "--json"))["records"]
    assert {record["action"] for record in records} == {"cancel", "resume-limit", "retry"}
    assert "resume-limit" in old.dibs("audit")


@pytest.mark.parametrize("release", [NEWEST])
@pytest.mark.parametrize("order", [1, -1], ids=["upgrade", "rollback"])
@pytest.mark.parametrize("shared_world", ["sqlite", "postgres", "rabbitmq"], indirect=True)
def test_waiting_jobs_follow_the_newest_worker_of_either_version(shared_world, tmp_path, release, order):
    namespace = getattr(shared_world, "namespace", "")
    (tmp_path / "shop.py").write_text(RENAMED.format(namespace))
    variables = {"DIBS_URL": shared_world.url, "PYTHONPATH": str(tmp_path)}
    names = ["old", "new"][::order]
    first, second = (Version(name, tmp_path, variables, release) for name in names)

    with closing(Dibs(shared_world.url, namespace=namespace)) as app:

        def wait_for_limit(name):
            until(lambda: delayed_by_limit(app) == {name: 3})
            until(lambda: not app.broker.examine().unreconciled)

        first.python("-c", "from shop import call; [call.using(delay=3600).enqueue() for _ in range(3)]")
        with first.worker("shop:app"):
            wait_for_limit(names[0])
            with second.worker("shop:app"):
                wait_for_limit(names[1])
            wait_for_limit(names[0])
