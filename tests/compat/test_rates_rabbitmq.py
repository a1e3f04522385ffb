"""Rates, order and fair turns on RabbitMQ beside a worker of 0.2.0, which ignores them and loses no job."""

from contextlib import closing

import pytest

from dibs import Dibs, Limit
from dibs.model.message import new_id
from tests.compat.versions import Version
from tests.conformance.asking import drain_until
from tests.support.waiting import TIMEOUT, until

PROGRAM = """
import os
from dibs import Dibs, Limit

app = Dibs(namespace=os.environ["DIBS_TEST_NAMESPACE"])

def work(key: int) -> str:
    return "old"

app.task(name="fair")(work)
app.task(name="hourly", limit=Limit("api", running=9))(work)
app.task(name="ordered", limit=Limit("books", running=1))(work)
"""


def work(key: int) -> str:
    return "new"


@pytest.mark.parametrize("shared_world", ["rabbitmq"], indirect=True)
def test_an_old_leader_runs_all_jobs_and_leaves_the_stored_starts_and_rates(shared_world, tmp_path):
    (tmp_path / "paced.py").write_text(PROGRAM)
    namespace = f"t{new_id()[-12:]}"
    variables = {"DIBS_URL": shared_world.url, "DIBS_TEST_NAMESPACE": namespace, "PYTHONPATH": str(tmp_path)}

    with closing(Dibs(shared_world.url, namespace=namespace)) as app:
        fair = app.task(name="fair", fair="key")(work)
        hourly = app.task(name="hourly", limit=Limit("api", rate=9, per=3600))(work)
        ordered = app.task(name="ordered", limit=Limit("books", ordered=True))(work)
        app.broker.gate.override_rate("api", 1)
        drain_until(app, "done", hourly.enqueue(1))

        with Version("old", tmp_path, variables, "0.2.0").worker("paced:app"):
            jobs = [task.enqueue(key) for task in (fair, hourly, ordered) for key in (1, 2)]
            assert [job.result(TIMEOUT) for job in jobs] == ["old"] * 6

        waiting = hourly.enqueue(2)
        with closing(app.broker.gate.stand_by()):
            until(
                lambda: [(each.reason, each.rate) for each in app.broker.gate.blockers(waiting.id)] == [("rate", 1)]
            )
