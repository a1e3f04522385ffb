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


def test_a_job_shows_the_call_that_was_merged_into_it(sandbox, app):
    task = app.task(name="task", unique=True)(lambda: None)
    task.using(delay=100).enqueue()
    task.using(priority=9).enqueue()

    assert [(job.status, job.priority, job.due_at) for job in sandbox.enqueued()] == [("ready", 9, None)]


def test_a_cancelled_job_that_is_not_kept_still_counts_as_failed(app):
    task = app.task(name="task", keep=0)(lambda: 1 / 0)

    with pytest.raises(AssertionError, match="ZeroDivisionError"), Sandbox(eager=True, failures="raise"):
        task.enqueue().cancel()


def test_two_jobs_with_one_id_have_their_own_states(sandbox, app):
    app.broker.send([message := waiting.job("a")])
    app.broker.purge("a", state="ready")
    app.broker.send([message])
    assert statuses(sandbox) == ["ready"]

    app.broker.cancel([message.id])

    assert statuses(sandbox) == ["cancelled"]


def test_purged_jobs_are_left_out(sandbox, app, double):
    double.enqueue(1)
    double.using(delay=100).enqueue(2)
    double.enqueue(3).cancel()

    app.control.purge("default")

    assert statuses(sandbox) == ["delayed", "cancelled"]


def test_a_dead_letter_is_ready_after_a_replay_and_left_out_after_a_drop(sandbox, app):
    app.task(name="task", retries=0, keep=0)(lambda: 1 / 0).enqueue()
    sandbox.drain()

    app.control.replay(all=True)
    assert statuses(sandbox) == ["ready"]
    sandbox.advance(100 * 86400)
    assert statuses(sandbox) == ["dead"]

    app.control.drop(all=True)
    assert statuses(sandbox) == []


def test_a_job_has_the_time_limit_of_its_call_or_else_of_its_task(sandbox, app):
    task = app.task(name="task", timeout=30, private=True)(lambda: None)
    for each in (task, task.using(timeout=5), task.using(timeout=None)):
        each.enqueue()

    sandbox.drain()

    assert [job.timeout for job in sandbox.enqueued()] == [30, 5, None]
