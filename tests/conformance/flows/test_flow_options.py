"""Flows together with delays, expiry, keys, private tasks and purges, on every broker."""

import pytest

from dibs import Done, Limit
from dibs.model.message import now_ms
from tests.conformance.asking import a_run
from tests.conformance.flowing import Mill
from tests.support.waiting import receive, receive_nothing, until


@pytest.fixture
def mill(app):
    return Mill(app)


def test_a_delay_counts_from_the_end_of_the_last_input(mill):
    member = mill.number.prepare(1)
    job = mill.total.using(delay=3600).enqueue([member.output])

    with mill.holding(member) as (consumer, (held,)):
        until(lambda: now_ms() > held.message.enqueued + 20)
        before = now_ms()
        consumer.settle([(held, Done(b"1", run=a_run()))])

        assert mill.has("delayed", job).due >= before + 3_600_000 - 5


def test_expiry_is_checked_when_the_inputs_have_ended(mill):
    member = mill.number.prepare(1)
    late = mill.total.using(expires=0.01).prepare([member.output])
    job = mill.finish.enqueue([late.ended])
    expired = now_ms() + 20

    with mill.holding(member) as (consumer, (held,)):
        until(lambda: now_ms() > expired)
        assert receive_nothing(consumer, within=0.02)
        mill.has("pending", late)
        consumer.settle([(held, Done(b"1", run=a_run()))])

    assert mill.result(job) == ["dead"]
    assert (mill.has("dead", late).reason, mill.ran("total")) == ("expired", [])


def test_a_limit_applies_once_the_inputs_have_ended(mill):
    limited = mill.app.task(name="limited", limit=Limit("one", running=1))(lambda value: value)
    member = mill.number.prepare(1)
    job = mill.total.enqueue([limited.prepare(member.output).output for _ in range(2)])

    with mill.holding(member) as (consumer, (held,)):
        consumer.settle([(held, Done(b"1", run=a_run()))])
        (first,) = receive(consumer, 1)
        assert receive_nothing(consumer, within=0.05)
        consumer.settle([(first, Done(b"5", run=a_run()))])

    assert mill.result(job) == 6


def test_a_unique_member_is_never_merged(mill):
    runs = []
    unique = mill.app.task(name="unique", unique="key")(lambda key: runs.append(key) or 1)
    gate = mill.number.prepare(0)
    members = [unique.prepare("k"), unique.prepare("k"), unique.using(after=[gate]).prepare("k")]
    job = mill.total.enqueue([member.output for member in members])

    assert mill.result(job) == 3
    assert runs == ["k", "k", "k"]


def test_a_call_is_not_merged_into_a_pending_job(mill):
    unique = mill.app.task(name="unique", unique="key")(lambda key: key)
    pending = unique.using(after=[mill.number.using(delay=3600).prepare(0)]).enqueue("k")

    assert mill.result(unique.enqueue("k")) == "k"
    assert mill.has("pending", pending).id == pending.id


def test_the_failure_of_a_private_member_shows_nothing_of_it(mill):
    def leak(secret):
        raise ValueError(secret)

    member = mill.app.task(name="private", private=True, retries=0)(leak).prepare("hunter2")
    job = mill.total.using(after=[member]).enqueue([])

    mill.drain("dead", job)

    assert member.id in job.info().error
    assert "hunter2" not in repr(job.info())


def test_a_purged_member_cancels_the_jobs_that_need_it(mill):
    mill.app.queue("other")
    member = mill.number.using(queue="other").prepare(1)
    needy = mill.total.prepare([member.output])
    job = mill.finish.enqueue([member.ended, needy.ended])

    with mill.holding():
        mill.has("ready", member)
        assert mill.app.broker.purge("other", state="ready") == 1

    assert mill.result(job) == ["cancelled", "cancelled"]


def test_large_arguments_and_results_pass_through_a_flow(mill):
    join = mill.app.task(name="join")(lambda *parts: "".join(parts))

    job = join.enqueue("a" * 20_000, join.prepare(join.prepare("b" * 20_000).output).output)

    assert mill.result(job) == "a" * 20_000 + "b" * 20_000
