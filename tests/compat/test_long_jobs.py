"""Checkpoints and start marks pass from a killed worker of one version to a worker of the other."""

from contextlib import closing, suppress
from functools import partial
from types import SimpleNamespace

import pytest
from pika.exceptions import ChannelClosedByBroker

from tests.compat.long_jobs import make_app
from tests.compat.releases import NEWEST
from tests.compat.versions import Version
from tests.support.rabbitmq.checkpoint_queues import find_queues, peek
from tests.support.waiting import TIMEOUT, until

APP = "tests.compat.long_jobs:app"


def is_stored(world, job):
    """Tell whether the checkpoint of a running job would outlast its worker."""
    if world.name != "rabbitmq":
        return job.info().checkpoints
    stage = SimpleNamespace(world=world, namespace=world.namespace)
    return any(peek(stage, queue) for queue in find_queues(stage, world._node))


@pytest.mark.parametrize("release", ["0.4.0", "0.5.0", NEWEST])
@pytest.mark.parametrize(("first", "second"), [("old", "new"), ("new", "old")], ids=["upgrade", "rollback"])
@pytest.mark.parametrize("shared_world", ["sqlite", "postgres", "rabbitmq"], indirect=True)
def test_the_other_version_continues_at_a_checkpoint_and_buries_a_started_job(
    shared_world, tmp_path, release, first, second
):
    namespace = getattr(shared_world, "namespace", "")
    variables = {"DIBS_URL": shared_world.url, "DIBS_TEST_NAMESPACE": namespace}
    killed, heir = (Version(name, tmp_path, variables, release) for name in (first, second))

    with closing(make_app(shared_world.url, namespace)) as app:
        resumable, once = app.tasks["resumable"].enqueue(), app.tasks["once"].enqueue()
        with killed.start(APP, "-c", "2") as worker:
            until(lambda: (tmp_path / "started").exists() and is_stored(shared_world, resumable))
            worker.kill()
        (tmp_path / "killed").touch()

        with heir.worker(APP):
            assert list(resumable.result(TIMEOUT)) == [7, second]
            until(lambda: once.status() == "dead")
            assert once.info().reason == "crashed"
            until(lambda: app.control.replay(once.id))
            until(lambda: once.status() == "done")


@pytest.mark.parametrize("release", ["0.4.0", "0.5.0", NEWEST])
@pytest.mark.parametrize("shared_world", ["rabbitmq"], indirect=True)
def test_a_new_worker_saves_in_the_queue_of_an_old_one_and_an_old_one_continues_from_there(
    shared_world, tmp_path, release
):
    variables = {"DIBS_URL": shared_world.url, "DIBS_TEST_NAMESPACE": shared_world.namespace}
    old, new = (Version(name, tmp_path, variables, release) for name in ("old", "new"))
    stage = SimpleNamespace(world=shared_world, namespace=shared_world.namespace)

    def has_stored(number):
        with suppress(ChannelClosedByBroker):  # the queue is being replaced
            return number in [peek(stage, queue) for queue in find_queues(stage, shared_world._node)]

    with closing(make_app(shared_world.url, shared_world.namespace)) as app:
        job = app.tasks["advancing"].enqueue()
        for number, version in enumerate((old, new), 1):
            with version.start(APP) as worker:
                until(partial(has_stored, number))
                worker.kill()

        with old.worker(APP):
            assert job.result(TIMEOUT) == 2
            until(lambda: not find_queues(stage, shared_world._node))
