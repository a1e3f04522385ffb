"""Flows on RabbitMQ beside older workers. 0.2.0 runs no member, and does not read the log as the leader."""

import runpy
from contextlib import ExitStack, closing

import pytest

from dibs import BrokerError, Dibs, Limit
from dibs.model.message import new_id
from tests.compat.versions import Version
from tests.support.waiting import TIMEOUT, until

PROGRAM = """
import os
from dibs import Dibs, Limit

app = Dibs(namespace=os.environ["DIBS_TEST_NAMESPACE"])

@app.task(name="trace", limit=Limit("api", running=9))
def trace(earlier: list[str]) -> list[str]:
    return [*earlier, os.environ["DIBS_TEST_VERSION"]]
"""
COVERING = """
import os
from dibs import Dibs, Unique

app = Dibs(namespace=os.environ["DIBS_TEST_NAMESPACE"])
OPTIONS = {"covers_children": True} if os.environ["DIBS_TEST_VERSION"] == "new" else {}

@app.task(name="page", queue="pages")
def page(number: int) -> int:
    return number

@app.task(name="sync", unique=Unique(by="shop", **OPTIONS))
def sync(shop: int, number: int) -> list[int]:
    return [page.using(id=f"page-{number}").prepare(number).output]
"""


@pytest.mark.parametrize("shared_world", ["rabbitmq"], indirect=True)
def test_a_flow_waits_for_an_old_leader_to_leave_and_never_runs_on_an_old_worker(shared_world, tmp_path):
    (tmp_path / "traced.py").write_text(PROGRAM)
    namespace = f"t{new_id()[-12:]}"
    variables = {"DIBS_URL": shared_world.url, "DIBS_TEST_NAMESPACE": namespace, "PYTHONPATH": str(tmp_path)}
    old, new = (Version(name, tmp_path, variables, "0.2.0") for name in ("old", "new"))

    with closing(Dibs(shared_world.url, namespace=namespace)) as app, ExitStack() as workers:

        @app.task(name="trace", limit=Limit("api", running=9))
        def trace(earlier: list[str]) -> list[str]:
            raise NotImplementedError

        def chain():
            return trace.enqueue(trace.prepare(trace.prepare([]).output).output)

        with old.worker("traced:app"):
            waiting = chain()
            assert trace.enqueue([]).result(TIMEOUT) == ["old"]
            assert not app.broker.flows.summary().has_reader
            workers.enter_context(new.worker("traced:app"))
        assert waiting.result(TIMEOUT) == ["new"] * 3

        workers.enter_context(old.worker("traced:app"))
        until(lambda: ["old"] in [job.result(TIMEOUT) for job in [trace.enqueue([]) for _ in range(9)]])
        assert [job.result(TIMEOUT) for job in [chain() for _ in range(10)]] == [["new"] * 3] * 10


@pytest.mark.parametrize("shared_world", ["rabbitmq"], indirect=True)
def test_a_covering_job_strands_no_job_when_versions_take_over_from_each_other(shared_world, tmp_path, monkeypatch):
    (tmp_path / "covering.py").write_text(COVERING)
    variables = {
        "DIBS_URL": shared_world.url,
        "DIBS_TEST_NAMESPACE": f"t{new_id()[-12:]}",
        "PYTHONPATH": str(tmp_path),
    }
    for name, value in (variables | {"DIBS_TEST_VERSION": "new"}).items():
        monkeypatch.setenv(name, value)
    old, new = (Version(name, tmp_path, variables, "0.3.0") for name in ("old", "new"))
    program = runpy.run_path(str(tmp_path / "covering.py"))

    def start(number):
        job = program["sync"].using(id=f"sync-{number}").enqueue(1, number)
        until(lambda: job.status() == "pending")
        return job

    with closing(program["app"]) as app, ExitStack() as workers:
        app.broker.pause("pages")
        with new.worker("covering:app"):
            first, second = start(1), program["sync"].enqueue(1, 2)
            until(lambda: app.broker.gate.blockers(second.id))
        with old.worker("covering:app"):  # it frees the key, and ends the job
            until(lambda: second.status() == "pending")
            with pytest.raises(BrokerError, match="cannot list them"):
                app.control.flows()
            app.broker.resume("pages")
            assert (first.result(TIMEOUT), second.result(TIMEOUT)) == ([1], [2])
            app.broker.pause("pages")
        with old.worker("covering:app"):
            third = start(3)
            workers.enter_context(new.worker("covering:app"))
        workers.enter_context(old.worker("covering:app"))
        later = [start(4), program["sync"].enqueue(1, 5)]
        app.broker.resume("pages")

        assert [job.result(TIMEOUT) for job in (third, *later)] == [[3], [4], [5]]
