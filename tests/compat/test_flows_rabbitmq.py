"""Flows on RabbitMQ beside a worker of 0.2.0, which runs no member and does not read the log as the owner."""

from contextlib import ExitStack, closing

import pytest

from dibs import Dibs, Limit
from dibs.model.message import new_id
from tests.compat.test_versions import Version
from tests.support.waiting import TIMEOUT, until

PROGRAM = """
import os
from dibs import Dibs, Limit

app = Dibs(namespace=os.environ["DIBS_TEST_NAMESPACE"])

@app.task(name="trace", limit=Limit("api", running=9))
def trace(earlier: list[str]) -> list[str]:
    return [*earlier, os.environ["DIBS_TEST_VERSION"]]
"""


@pytest.mark.parametrize("shared_world", ["rabbitmq"], indirect=True)
def test_a_flow_waits_for_an_old_owner_to_leave_and_never_runs_on_an_old_worker(shared_world, tmp_path):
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
