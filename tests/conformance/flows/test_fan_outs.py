"""A job that fans out is one piece of work on every broker: its end and its progress."""

import pytest

from dibs import Dead, Done, Progress
from tests.conformance.asking import a_run, life
from tests.conformance.flowing import Mill
from tests.support.waiting import TIMEOUT, receive, until


@pytest.fixture
def mill(app):
    return Mill(app)


def test_nested_fan_outs_end_with_the_last_child_although_their_queue_is_paused(mill):
    child = mill.part(1)
    inner = mill.returning([child.output], name="inner").prepare()
    job = mill.returning({"inner": inner.output}).enqueue()
    mill.serve("pending", job, inner)
    mill.app.broker.pause("default")
    ending = mill.app.broker.ledger.watch(job.id, is_ours=True)

    with mill.holding(child, queue="parts") as (consumer, (held,)):
        consumer.settle([(held, Done(b"7", run=a_run()))])

        assert ending.result(TIMEOUT).status == "done"
        assert job.result(TIMEOUT) == {"inner": [7]}
        assert mill.has("done", inner, job).attempt == 1
        until(lambda: mill.app.broker.flows.summary().unfinished_jobs == 0)


def test_the_end_of_a_fan_out_releases_the_job_that_needs_it_whatever_keep_says(mill):
    child = mill.part(1)
    parent = mill.returning([child.output], keep=0).prepare()
    job = mill.total.using(queue="parts").enqueue(parent.output)
    mill.serve("ready", child)

    with mill.holding(child, queue="parts") as (consumer, (held,)):
        consumer.settle([(held, Done(b"7", run=a_run()))])

        assert [each.message.id for each in receive(consumer, 1)] == [job.id]
    assert mill.result(job) == 7


def test_a_fan_out_is_a_dead_letter_if_the_result_of_a_child_was_not_kept(mill):
    child = mill.part(1)
    job = mill.returning([child.output]).enqueue()
    mill.serve("pending", job)

    with mill.holding(child, queue="parts") as (consumer, (held,)):
        consumer.settle([(held, Done(None, "The result is too large.", a_run()))])
    mill.drain("dead", job)

    assert "too large" in mill.has("dead", job).error


def test_a_private_fan_out_shows_neither_its_arguments_nor_its_result(mill):
    job = mill.returning(["hunter2", mill.part(1).output], private=True).enqueue(key="hunter2")

    mill.drain("done", job)

    assert "hunter2" not in repr(job.info())


def test_the_progress_of_a_fan_out_counts_all_jobs_below_it(mill):
    parts = [mill.part(value) for value in range(3)]
    inner = mill.returning([part.ended for part in parts[:2]], name="inner").prepare()
    parent = mill.returning(mill.finish.prepare([inner.ended, parts[2].ended]).output).prepare()
    last = mill.finish.enqueue([parent.ended])
    mill.serve("pending", parent, inner)

    def shows(job, *progress):
        life(mill.app.broker, job.id, lambda info: info.progress == Progress(*progress))

    with mill.holding(*parts, queue="parts") as (consumer, held):
        shows(parent, 0, 5)
        consumer.settle([(held[0], Dead("failed", "Oops"))])
        shows(inner, 1, 2, "1 dead")
        shows(parent, 1, 5, "1 dead")
        consumer.settle([(held[1], Done(b"1", run=a_run()))])
        shows(parent, 3, 5, "1 dead")
    with mill.holding(parts[2], queue="parts") as (consumer, held):  # RabbitMQ has a new owner
        consumer.settle([(held[0], Done(b"2", run=a_run()))])
        shows(parent, 4, 5, "1 dead")
        shows(last, 0, 1)
