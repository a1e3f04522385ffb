"""Version 0.4.0 obeys only a job's first limit. This version says so, and a rollback strands no job."""

import json

import pytest

from dibs.model.message import new_id
from tests.compat.versions import Version
from tests.support.waiting import until

pytestmark = pytest.mark.parametrize("shared_world", ["sqlite", "postgres", "rabbitmq"], indirect=True)

PROGRAM = """
import json, os
from dibs import Dibs, Limit
from dibs.brokers.sql.gate import parking

app = Dibs(namespace=os.environ["DIBS_TEST_NAMESPACE"])
tenants, hourly = Limit("tenants", running=1).by("tenant"), Limit("hourly", rate=1, per=3600)

@app.task(name="call", limit=(tenants, hourly) if hasattr(Limit, "cost") else tenants)
def call(tenant):
    return os.environ["DIBS_TEST_VERSION"]

def produce():
    parking._LONG_LINE = 2  # each tenant gets a joint line, and some send scouts
    app.enqueue_many(call.using(id=f"job-{number}").prepare(number % 12) for number in range(36))[0].result(120)

daily = Limit("daily", rate=1, per=86_400).by("tenant")

@app.task(name="slow", limit=(daily, hourly) if hasattr(Limit, "cost") else daily)
def slow(tenant):
    return os.environ["DIBS_TEST_VERSION"]

def mix_tenants():
    app.enqueue_many(slow.using(id=name).prepare(name[0]) for name in ("a1", "b1", "b2", "c1"))[0].result(120)

def read():
    print(json.dumps([app.job(f"job-{number}").result(120) for number in range(36)]))
"""


@pytest.fixture
def versions(shared_world, tmp_path):
    (tmp_path / "joint.py").write_text(PROGRAM)
    namespace = f"t{new_id()[-12:]}"
    variables = {"DIBS_URL": shared_world.url, "DIBS_TEST_NAMESPACE": namespace, "PYTHONPATH": str(tmp_path)}
    return [Version(name, tmp_path, variables, "0.4.0") for name in ("old", "new")]


def test_the_new_worker_and_the_commands_warn_of_an_old_worker(versions):
    old, new = versions

    with old.worker("joint:app"), new.worker("joint:app") as worker:
        until(lambda: "all but a task's first limit" in worker.log)
        until(lambda: "too old for several limits" in new.dibs("limits", "--app", "joint:app"))

    assert worker.log.count("older than dibs 0.5") == 1


def test_after_a_rollback_the_jobs_that_wait_for_a_further_limit_run(versions):
    old, new = versions
    with new.worker("joint:app"):
        new.python("-c", "import joint; joint.produce()")

    with old.worker("joint:app"):
        results = json.loads(old.python("-c", "import joint; joint.read()"))

    assert results == ["new", *["old"] * 35]


def test_after_a_rollback_no_job_waits_for_the_rate_of_another_tenant(versions):
    old, new = versions
    with new.worker("joint:app"):
        new.python("-c", "import joint; joint.mix_tenants()")

    with old.worker("joint:app"):
        result = old.python("-c", "import joint; print(joint.app.job('c1').result(60))")

    assert result.strip() == "old"
