"""Version 0.4.0 ignores costs. This version says so while such a worker runs, and a rollback strands no job."""

import json
import pickle
from contextlib import ExitStack

import pytest

from dibs.model.message import new_id
from tests.compat.versions import Version
from tests.support.waiting import until

PROGRAM = """
import json, os, sys
from dibs import Dibs, Limit

app = Dibs(namespace=os.environ["DIBS_TEST_NAMESPACE"])
tokens = Limit("tokens", rate=360_000, per=3600)

@app.task(name="summarize", limit=tokens.cost("size") if hasattr(tokens, "cost") else tokens)
def summarize(size):
    return os.environ["DIBS_TEST_VERSION"]

def produce():
    jobs = [summarize.using(id=f"job-{number}").enqueue(100_000) for number in range(5)]
    jobs[0].result(120)

def read():
    print(json.dumps([app.job(f"job-{number}").result(120) for number in range(5)]))
"""
WARNING = "older than dibs 0.5"

on_all_brokers = pytest.mark.parametrize("shared_world", ["sqlite", "postgres", "rabbitmq"], indirect=True)


@pytest.fixture
def versions(shared_world, tmp_path):
    (tmp_path / "costly.py").write_text(PROGRAM)
    namespace = f"t{new_id()[-12:]}"
    variables = {"DIBS_URL": shared_world.url, "DIBS_TEST_NAMESPACE": namespace, "PYTHONPATH": str(tmp_path)}
    return {name: Version(name, tmp_path, variables, "0.4.0") for name in ("old", "new")}


@on_all_brokers
@pytest.mark.parametrize("order", [("old", "new"), ("new", "old")], ids="-".join)
def test_the_new_worker_and_the_commands_warn_of_an_old_worker(versions, order):
    with ExitStack() as stack:
        workers = {name: stack.enter_context(versions[name].worker("costly:app")) for name in order}

        until(lambda: WARNING in workers["new"].log)
        until(lambda: "too old for costs" in versions["new"].dibs("limits", "--app", "costly:app"))

    assert workers["new"].log.count(WARNING) == 1


def test_a_limit_that_the_release_has_pickled_has_no_cost(tmp_path):
    program = "import dibs, pickle; print(pickle.dumps(dibs.Limit('api', rate=5)).hex())"

    limit = pickle.loads(bytes.fromhex(Version("old", tmp_path, {}, "0.4.0").python("-c", program)))

    assert repr(limit.by("key")) == "Limit('api', rate=5, per=1, burst=1).by('key')"


@on_all_brokers
def test_after_a_rollback_the_jobs_that_wait_for_a_cost_run(versions):
    with versions["new"].worker("costly:app") as worker:
        versions["new"].python("-c", "import costly; costly.produce()")

    with versions["old"].worker("costly:app"):
        results = json.loads(versions["old"].python("-c", "import costly; costly.read()"))

    assert results == ["new", *["old"] * 4]
    assert WARNING not in worker.log
