"""Checkpoints and snoozes beside version 0.3.0, which carries their headers without knowing them."""

import json
from contextlib import closing

import pytest
from msgspec.structs import replace

from dibs import Backoff, Bury, Checkpoint, Dibs, Snooze
from dibs.app import make_runner
from dibs.execution.run import Unwatched
from dibs.ledger.job_info import Note
from tests.compat.versions import Version
from tests.conftest import make_world
from tests.support.waiting import receive, until

OLD_APP = """
import dibs
app = dibs.Dibs(namespace={!r})

@app.task(name="work", retries=1, backoff=dibs.Backoff(first=0))
def work(how: str, *, last: int = 0):
    if how == "bury":
        raise ValueError(f"began at {{last}}")
    return f"old began at {{last}} in attempt {{dibs.current_job().attempt}}"
"""


def work(how: str, *, last: Checkpoint[int] = Checkpoint(0)) -> str:
    """Save in the first run, and end it as `how` says."""
    if last.value:
        return f"new began at {last.value}"
    last.save(7)
    raise Bury if how == "bury" else Snooze(float(how), "not yet")


def make_app(url, namespace):
    app = Dibs(url, namespace=namespace)
    app.task(name="work", retries=1, backoff=Backoff(first=0))(work)
    return app


@pytest.fixture(params=["sqlite", "postgres", "rabbitmq"])
def shared_world(request):
    with closing(make_world(request.param, request)) as made:
        yield made


@pytest.fixture
def app(shared_world):
    with closing(make_app(shared_world.url, getattr(shared_world, "namespace", ""))) as made:
        yield made


@pytest.fixture
def old(shared_world, tmp_path):
    (tmp_path / "released.py").write_text(OLD_APP.format(getattr(shared_world, "namespace", "")))
    variables = {"DIBS_URL": shared_world.url, "DIBS_APP": "released:app", "PYTHONPATH": str(tmp_path)}
    return Version("old", tmp_path, variables, "0.3.0")


def run_until(app, condition):
    until(lambda: (app.drain(), condition())[1])


def test_an_old_worker_starts_over_and_keeps_the_checkpoint_through_a_retry_and_a_replay(app, old):
    job = app.get_task("work").enqueue("bury")
    run_until(app, lambda: job.status() == "dead")

    old.dibs("dead", "replay", job.id, "--yes")
    with old.worker("released:app"):
        until(lambda: (job.status(), job.info().attempt) == ("dead", 2))

    assert "began at 0" in old.dibs("dead", "show", job.id)
    old.dibs("dead", "replay", job.id, "--yes")
    run_until(app, lambda: job.status() == "done")
    assert job.result(60) == "new began at 7"


def test_the_job_of_an_old_producer_gets_checkpoints(app, old):
    job = app.job(old.python("-c", "import released; print(released.work.enqueue('0').id)").strip())

    run_until(app, lambda: job.status() == "done")

    assert (job.result(60), job.info().attempt) == ("new began at 7", 1)


def test_a_snoozed_job_is_an_ordinary_delayed_job_for_the_old_version(app, old):
    later, soon = (app.get_task("work").enqueue(delay) for delay in ("4000", "1"))
    with closing(app.broker.consume(["default"], limit=2)) as consumer:
        for delivery in receive(consumer, 2):
            call = make_runner(app).begin(delivery.message)
            outcome = call.run(Unwatched())
            saved = replace(delivery, message=call.saver.message)
            consumer.note([(saved, Note(checkpoint=call.saver.encode()))])
            consumer.settle([(saved, outcome)])

    with old.worker("released:app"):
        assert soon.result(60) == "old began at 0 in attempt 1"

    assert (later.info().snoozes, later.info().checkpoints) == (1, {"last": 7})
    shown = json.loads(old.dibs("job", later.id, "--json"))
    assert (shown["status"], shown["attempt"]) == ("delayed", 1)
    assert "delayed" in old.dibs("job", later.id)
    assert "work" in old.dibs("tasks")
    old.dibs("errors")


def test_the_old_move_carries_the_checkpoints(app, old, shared_world, tmp_path):
    job, url = app.get_task("work").enqueue("bury"), f"sqlite:///{tmp_path}/target.db"
    run_until(app, lambda: job.status() == "dead")
    app.control.replay(job.id)
    until(lambda: any(queue.ready for queue in app.broker.queues()))

    old.dibs("move", shared_world.url, url, "--yes")

    with closing(make_app(url, getattr(shared_world, "namespace", ""))) as target:
        target.drain()
        assert target.job(job.id).result(60) == "new began at 7"
