"""Flows on every broker: the ways in which batches, chains and fan-outs are known to hang or to fire twice."""

from contextlib import suppress

import pytest

from dibs import Dead, Done, JobFailed, MessageTooLarge, ReceiptLost, UsageError
from dibs.ledger.job_info import JobSelection
from dibs.model.selection import EVERY, Selection
from dibs.outcome import Released
from tests.conformance.asking import a_run, found, life, listed
from tests.conformance.flowing import Mill
from tests.support.waiting import TIMEOUT, receive, until


@pytest.fixture
def mill(app):
    return Mill(app)


def test_a_batch_calls_back_with_the_results(mill):
    job = mill.total.enqueue([mill.number.prepare(value).output for value in (1, 2, 3)])

    assert mill.result(job) == 6
    assert mill.ran("total") == [[1, 2, 3]]


def test_a_job_that_two_others_need_runs_once(mill):
    shared = mill.number.prepare(4)
    job = mill.total.enqueue([mill.total.prepare([shared.output]).output, shared.output, shared.output])

    assert mill.result(job) == 12
    assert mill.ran("number") == [4]


def test_a_member_that_runs_twice_counts_once(mill):
    first, second = mill.number.prepare(1), mill.number.prepare(2)
    job = mill.total.enqueue([first.output, second.output])

    with mill.holding(first, second) as (consumer, (one, _)):
        consumer.settle([(one, Released())])
        (again,) = receive(consumer, 1)
        consumer.settle([(again, Done(b"1", run=a_run()))])
        with suppress(ReceiptLost):
            consumer.settle([(one, Done(b"1", run=a_run()))])
        waiting = life(mill.app.broker, job.id, lambda info: info.progress is not None and info.progress.done > 0)

    assert (waiting.status, waiting.progress.done, waiting.progress.total) == ("pending", 1, 2)
    assert mill.result(job) == 3


def test_a_second_report_of_the_last_member_does_not_call_back_again(mill):
    member = mill.number.prepare(1)
    job = mill.total.enqueue([member.output])

    with mill.holding(member) as (consumer, (held,)):
        for _ in range(2):
            with suppress(ReceiptLost):
                consumer.settle([(held, Done(b"1", run=a_run()))])
    mill.drain("done", job)
    mill.result(mill.total.enqueue([mill.number.prepare(5).output]))

    assert mill.ran("total") == [[1], [5]]


def test_a_retry_is_not_an_end(mill):
    job = mill.finish.enqueue([mill.flaky.prepare(1).ended])

    assert mill.result(job) == ["done"]
    assert mill.runs == [("flaky", 1), ("flaky", 1), ("finish", ["done"])]


def test_no_member_starts_before_the_whole_flow_is_stored(mill):
    def members():
        for value in range(3):
            yield mill.number.prepare(value).output
            mill.app.drain()

    calls = list(members())
    assert mill.runs == []

    assert mill.result(mill.total.enqueue(calls)) == 3
    assert mill.ran("total") == [[0, 1, 2]]


def test_an_enqueue_that_fails_stores_no_part_of_the_flow(mill):
    calls = [mill.number.prepare(value) for value in range(3)]
    seen = []

    @mill.app.on_enqueue
    def interrupt(headers):
        seen.append(headers)
        if len(seen) == 3:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        mill.total.enqueue([call.output for call in calls])

    assert mill.result(mill.total.enqueue([mill.number.prepare(7).output])) == 7
    assert mill.runs == [("number", 7), ("total", [7])]


def test_an_empty_batch_calls_back_at_once(mill):
    assert mill.result(mill.total.using(after=[]).enqueue([])) == 0
    assert mill.runs == [("total", [])]


def test_a_failure_travels_down_the_flow_and_gives_one_dead_letter(mill):
    mill.broken = {2}
    good, bad = mill.number.prepare(1), mill.number.prepare(2)
    middle = mill.total.prepare([good.output, bad.output])
    job = mill.total.enqueue([middle.output])
    ending = mill.app.broker.ledger.watch(job.id, is_ours=True)

    mill.drain("dead", bad, middle, job)

    with pytest.raises(JobFailed, match=bad.id):
        job.result(TIMEOUT)
    info = job.info()
    assert (info.reason, ending.result(TIMEOUT).reason) == ("dependency", "dependency")
    assert all(part in info.error for part in (bad.id, "number", "buried", "2 is broken"))
    until(lambda: mill.app.drain() is None or mill.deaths)
    assert [letter.id for letter in mill.letters()] == mill.deaths == [bad.id]
    assert set(found(mill.app, status="dead")) == {bad.id, middle.id, job.id}
    assert (sorted(mill.ran("number")), mill.ran("total")) == ([1, 2], [])


def test_replaying_the_dead_letter_continues_the_flow(mill):
    mill.broken = {2}
    members = [mill.number.prepare(1), mill.number.prepare(2)]
    cleanup = mill.finish.prepare([member.ended for member in members])
    middle = mill.total.prepare([member.output for member in members])
    job = mill.total.using(after=[cleanup]).enqueue([middle.output])
    mill.drain("dead", job)
    mill.replay(1)
    until(lambda: mill.app.drain() is None or mill.ran("number").count(2) == 2)
    mill.drain("dead", members[1], job)
    mill.broken = set()

    mill.replay(1)

    assert mill.result(job) == 3
    assert job.info().error is None
    assert sorted(mill.ran("number")) == [1, 2, 2, 2]
    assert (mill.ran("finish"), mill.ran("total")) == ([["done", "dead"]], [[1, 2], [3]])


def test_replaying_a_stalled_job_names_the_dead_letter(mill):
    mill.broken = {1}
    member = mill.number.prepare(1)
    job = mill.total.enqueue([member.output])
    mill.drain("dead", job)

    with pytest.raises(UsageError, match=member.id):
        mill.app.broker.replay("default", Selection(ids=frozenset([job.id])))


def test_dropping_the_dead_letter_cancels_the_stalled_jobs(mill):
    mill.broken = {1}
    middle = mill.total.prepare([mill.number.prepare(1).output])
    job = mill.total.enqueue([middle.output])
    mill.drain("dead", job)
    until(mill.letters)

    assert mill.app.broker.drop("default", EVERY) == 1

    mill.drain("cancelled", middle, job)
    assert mill.ran("total") == []


def test_a_job_that_waits_for_any_end_runs_after_a_failure_in_a_nested_shape(mill):
    mill.broken = {2}
    inner = mill.total.prepare([mill.total.prepare([mill.number.prepare(2).output]).output])

    job = mill.finish.enqueue([mill.tree.prepare(0).ended, inner.ended])

    assert mill.result(job) == ["done", "dead"]


def test_a_crash_that_no_task_sees_is_an_end(mill):
    member = mill.number.prepare(1)
    needy = mill.total.prepare([member.output])
    job = mill.finish.enqueue([member.ended, needy.ended])

    with mill.holding(member) as (consumer, (held,)):
        consumer.settle([(held, Dead("crashed", "The executor was killed by SIGKILL.", crashes=3))])

    assert mill.result(job) == ["dead", "dead"]
    assert "crashed" in mill.has("dead", needy).error


def test_cancelling_the_last_job_cancels_the_flow(mill):
    members = [mill.number.prepare(value) for value in range(3)]
    middle = mill.total.prepare([member.output for member in members])
    job = mill.finish.enqueue([middle.ended])

    job.cancel()

    mill.drain("cancelled", *members, middle, job)
    assert mill.runs == []


def test_a_cancelled_member_is_an_end(mill):
    kept, cancelled = mill.number.prepare(1), mill.number.using(delay=3600).prepare(2)
    needy = mill.total.prepare([kept.output, cancelled.output])
    job = mill.finish.enqueue([kept.ended, cancelled.ended, needy.ended])

    mill.app.broker.cancel([cancelled.id])

    assert mill.result(job) == ["done", "cancelled", "cancelled"]
    mill.has("cancelled", needy)
    assert (mill.ran("number"), mill.ran("total")) == ([1], [])


def test_cancelling_a_stalled_job_leaves_the_dead_letter(mill):
    mill.broken = {1}
    member = mill.number.prepare(1)
    job = mill.total.enqueue([member.output])
    mill.drain("dead", job)

    job.cancel()

    mill.drain("cancelled", job)
    assert (job.info().reason, job.info().due) == (None, None)
    mill.broken = set()
    mill.replay(1)
    mill.drain("done", member)
    assert (job.info().status, mill.ran("total")) == ("cancelled", [])


def test_a_flow_keeps_the_results_that_it_needs_whatever_keep_says(mill):
    brief = mill.app.task(name="brief", keep=0)(lambda value: value)

    job = mill.total.enqueue([brief.prepare(1).output, brief.prepare(brief.prepare(2).output).output])

    assert mill.result(job) == 3


def test_a_member_does_not_carry_the_rest_of_its_flow(mill):
    first = call = mill.number.prepare(1)
    for _ in range(50):
        call = mill.number.prepare(call.output)
    mill.app.enqueue_many([call])

    with mill.holding(first) as (_, (held,)):
        assert len(held.message.body) + len(repr(held.message.headers)) < 300
    assert len(mill.has("pending", call).body) < 300


def test_a_flow_beyond_the_limits_is_refused_and_nothing_of_it_is_stored(mill, monkeypatch):
    monkeypatch.setattr("dibs.model.flows.MOST_JOBS", 2)

    with pytest.raises(MessageTooLarge):
        mill.total.enqueue([mill.number.prepare(value).output for value in range(3)])

    assert mill.result(mill.total.enqueue([mill.number.prepare(7).output])) == 7
    assert mill.ran("number") == [7]


def test_results_keep_their_places_whatever_the_order_of_the_ends(mill):
    members = [mill.number.prepare(value) for value in range(3)]
    job = mill.total.enqueue([member.output for member in members])

    with mill.holding(*members) as (consumer, held):
        for place in (2, 0, 1):
            consumer.settle([(held[place], Done(b"%d" % place, run=a_run()))])

    assert mill.result(job) == 3
    assert mill.ran("total") == [[0, 1, 2]]


def test_a_job_that_fans_out_frees_its_slot_and_is_done_only_when_its_children_are(mill):
    job = mill.number.enqueue(mill.tree.prepare(2).output)

    assert mill.result(job) == 31
    assert mill.ran("tree") == [2, 1, 0]
    assert mill.runs[-2:] == [("total", [21, 10]), ("number", 31)]


def test_a_job_outside_any_flow_can_fan_out(mill):
    assert mill.result(mill.tree.enqueue(0)) == 11
    assert mill.ran("tree") == [0]


def test_a_failed_child_stalls_the_job_that_fanned_out_until_it_is_replayed(mill):
    mill.broken = {1}
    job = mill.tree.enqueue(1)
    mill.drain("dead", job)
    assert job.info().reason == "dependency"
    mill.broken = set()

    mill.replay(1)

    assert mill.result(job) == 21
    assert mill.ran("tree") == [1, 0]


def test_a_result_that_was_not_kept_makes_a_dead_letter_of_the_job_that_needs_it(mill):
    member = mill.number.prepare(1)
    needy = mill.total.prepare([member.output])
    job = mill.finish.enqueue([needy.ended])

    with mill.holding(member) as (consumer, (held,)):
        consumer.settle([(held, Done(None, "The result is too large.", a_run()))])

    assert mill.result(job) == ["dead"]
    until(mill.letters)
    (letter,) = mill.letters()
    assert (letter.id, letter.reason) == (needy.id, "bad-arguments")
    assert member.id in letter.error
    assert "The result is too large." in letter.error
    until(lambda: not mill.app.drain() and mill.deaths == [needy.id])

    mill.replay(1)

    until(lambda: not mill.app.drain() and mill.deaths == [needy.id] * 2)
    until(lambda: [each.error for each in mill.letters()] == [letter.error])


def test_a_pending_job_shows_its_progress_and_its_links(mill):
    mill.broken = {2}
    members = [mill.number.prepare(1), mill.number.prepare(2), mill.number.using(delay=3600).prepare(3)]
    job = mill.total.enqueue([member.output for member in members])

    until(lambda: mill.app.drain() is None or len(mill.ran("number")) == 2)

    broker = mill.app.broker
    with mill.holding():
        info = life(broker, job.id, lambda info: info.progress is not None and info.progress.done == 2)
        assert (info.status, info.due, info.progress.total, info.progress.note) == ("pending", None, 3, "1 dead")
        (in_list,) = broker.ledger.jobs(JobSelection(statuses=frozenset(["pending"])), limit=10).jobs
        assert (in_list.id, in_list.progress) == (job.id, info.progress)
        assert listed(broker, statuses=frozenset(["delayed"])) == [members[2].id]
        until(lambda: broker.flows.summary().pending_jobs == 1)  # RabbitMQ first elects an owner
        assert broker.flows.links(job.id).flow == broker.flows.links(members[0].id).flow == info.tags["dibs-flow"]
