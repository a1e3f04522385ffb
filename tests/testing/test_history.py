"""The sandbox shows each job's last state, also when the broker no longer has it."""

import pytest

from dibs.testing import Sandbox
from tests.support import waiting


def statuses(sandbox):
    return [job.status for job in sandbox.enqueued()]


@pytest.mark.parametrize("keep", [0, 10])
def test_forgotten_jobs_keep_their_status(sandbox, app, keep):
    task = app.task(name="task", keep=keep)(lambda: None)
    done, cancelled = task.enqueue(), task.using(delay=100).enqueue()
    cancelled.cancel()

    sandbox.drain()
    sandbox.advance(keep)

    assert app.broker.ledger.find([done.id, cancelled.id]) == {}
    assert statuses(sandbox) == ["done", "cancelled"]


def test_a_private_job_is_shown_in_full_after_its_end(sandbox, app):
    task = app.task(name="task", private=True)(lambda secret: None)
    task.using(headers={"tenant": "a"}).enqueue("hunter2")

    sandbox.drain()

    (job,) = sandbox.enqueued()
    assert (job.status, job.arguments, job.headers) == ("done", {"secret": "hunter2"}, {"tenant": "a"})


def test_a_purged_job_shows_the_call_that_was_merged_into_it(sandbox, app):
    task = app.task(name="task", unique=True)(lambda: None)
    task.using(delay=100).enqueue()
    task.using(priority=9).enqueue()

    app.broker.purge("default", state="ready")

    assert [(job.status, job.priority, job.due_at) for job in sandbox.enqueued()] == [("ready", 9, None)]


def test_a_cancelled_job_that_is_not_kept_still_counts_as_failed(app):
    task = app.task(name="task", keep=0)(lambda: 1 / 0)

    with pytest.raises(AssertionError, match="ZeroDivisionError"), Sandbox(eager=True, failures="raise"):
        task.enqueue().cancel()


def test_two_jobs_with_one_id_have_their_own_states(sandbox, app):
    app.broker.send([message := waiting.job("a")])
    app.broker.purge("a", state="ready")
    app.broker.send([message])

    app.broker.cancel([message.id])

    assert statuses(sandbox) == ["ready", "cancelled"]
