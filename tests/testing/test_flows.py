"""Flows in a sandbox."""

import sqlite3
from contextlib import closing

import pytest

from dibs import Bury, JobFailed, ResultPending, Unique
from dibs.testing import Sandbox


def states(sandbox):
    return [(job.status, job.arguments) for job in sandbox.enqueued()]


def test_a_pending_job_is_listed_with_the_arguments_that_are_known(sandbox, app, double):
    add = app.task(name="add")(lambda first, second, third=0: first + second + third)

    job = add.enqueue(double.prepare(1).output, 5)

    assert states(sandbox) == [("ready", {"number": 1}), ("pending", {"first": ..., "second": 5, "third": 0})]
    assert sandbox.assert_enqueued(add, second=5).due_at is None
    sandbox.drain()
    assert (sandbox.assert_enqueued(add, 2, 5).status, job.result(0)) == ("done", 7)


@pytest.mark.parametrize("size", [1, 20_000])
@pytest.mark.parametrize("options", [{}, {"private": True}])
def test_a_finished_job_shows_the_results_that_it_got(sandbox, app, size, options):
    make, use = app.task(name="make")(lambda: "x" * size), app.task(name="use", **options)(lambda text: text[0])

    use.enqueue(make.prepare().output)
    sandbox.drain()

    assert sandbox.assert_enqueued(use, "x" * size).status == "done"


def test_a_job_that_fans_out_is_listed_once_with_its_children(sandbox, app, double):
    app.task(name="split")(lambda number: double.using(delay=60).prepare(number).output).enqueue(3)

    sandbox.drain()
    assert states(sandbox) == [("pending", {"number": 3}), ("delayed", {"number": 3})]
    sandbox.advance(60)
    assert states(sandbox) == [("done", {"number": 3})] * 2


def test_advance_runs_each_step_after_its_delay(sandbox, double):
    sandbox.advance(0)  # stops the clock
    later = double.using(delay=60)
    job = later.enqueue(later.prepare(1).output)

    assert [len(sandbox.advance(seconds)) for seconds in (59, 1, 59, 1)] == [0, 1, 0, 1]
    assert job.result(0) == 4


def test_eager_mode_runs_a_flow_or_says_what_it_waits_for(sandbox, double):
    sandbox.eager = True

    assert double.enqueue(double.prepare(1).output).result(0) == 4
    with pytest.raises(ResultPending, match="other jobs of its flow"):
        double.enqueue(double.using(delay=60).prepare(1).output).result()


def test_a_task_can_wait_for_a_flow(sandbox, app, double):
    order = []
    split = app.task(name="split")(lambda: double.prepare(double.prepare(1).output).output)
    wait = app.task(name="wait")(lambda: order.append(double.enqueue(split.prepare().output).result()))
    wait.enqueue()
    app.task(name="other")(lambda: order.append("other")).enqueue()

    sandbox.drain()

    assert order == [8, "other"]


def test_one_failure_is_reported_once(app, double):
    @app.task(name="fail")
    def fail():
        raise Bury("broken")

    def run():
        with Sandbox(failures="raise") as sandbox:
            job = double.enqueue(fail.prepare().output)
            sandbox.drain()
            assert states(sandbox) == [("dead", {}), ("dead", {"number": ...})]
            with pytest.raises(JobFailed, match="dependency"):
                job.result()

    with pytest.raises(AssertionError, match="of task fail failed") as caught:
        run()
    assert "of task double" not in str(caught.value)


def test_a_job_with_a_result_of_the_wrong_type_can_be_listed(sandbox, app, double):
    sandbox.failures = "ignore"
    double.enqueue(app.task(name="text")(lambda: "a").prepare().output)

    sandbox.drain()

    assert states(sandbox) == [("done", {}), ("dead", {"number": ...})]


def test_a_flow_waits_for_the_commit(sandbox, app, double):
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.execute("BEGIN")
        (job,) = app.enqueue_in(connection, [double.prepare(double.prepare(1).output)])
        assert sandbox.drain() == []
        connection.commit()

        assert (len(sandbox.drain()), job.result(0)) == (2, 4)


def test_a_member_that_expired_behind_its_input_does_not_blame_the_workers(sandbox, double):
    job = double.using(expires=600).enqueue(double.using(delay=3600).prepare(1).output)

    sandbox.advance(3600)

    with pytest.raises(JobFailed, match="includes the wait for inputs"):
        job.result(0)


def test_a_wait_for_a_covered_key_names_the_job_that_keeps_it(sandbox, app, double):
    sandbox.eager = True
    later = double.using(delay=3600)
    sync = app.task(name="sync", unique=Unique(covers_children=True))(lambda: later.prepare(1).output)
    first, second = sync.enqueue(), sync.enqueue()

    with pytest.raises(ResultPending, match=f"the children of job {first.id}.*advance"):
        second.result()
    sandbox.advance(7200)
    assert second.result(0) == 2
