"""Flows where RabbitMQ differs: size limits, permissions, no ledger, moves, and the order of a worker's writes."""

import math
import os
from contextlib import ExitStack, closing

import pytest
from msgspec.structs import replace

from dibs import Dead, Dibs, Done, Limit, MessageTooLarge
from dibs.brokers.contract import are_drained
from dibs.brokers.flows import records
from dibs.brokers.rabbitmq.gate.consumer import consumer as gated
from dibs.brokers.rabbitmq.ledger import writer
from dibs.brokers.rabbitmq.queues import wire
from dibs.brokers.rabbitmq.queues.batch import batch_of
from dibs.brokers.rabbitmq.queues.producer import RabbitProducer
from dibs.model.backoff import Backoff
from dibs.model.message import now_ms
from dibs.model.selection import EVERY
from dibs.model.stored_values import json_of
from dibs.outcome import RetryIn
from tests.conformance.asking import a_run, status
from tests.conformance.flowing import Mill
from tests.support.rabbitmq.permissions import documented_user
from tests.support.waiting import TIMEOUT, receive, until
from tests.support.worlds_rabbitmq import RabbitWorld

#: Amazon MQ's default.
SIZE = 524_288


@pytest.fixture
def world(rabbit_node):
    with rabbit_node.message_limit(SIZE), closing(RabbitWorld(rabbit_node)) as world:
        yield world


@pytest.fixture
def mill(world):
    with closing(Dibs(world.url, namespace=world.namespace)) as app:
        yield Mill(app)
        world.open().declare(app.declared())  # the world deletes only the queues that it knows


@pytest.fixture
def submitted(monkeypatch):
    """The batches that workers publish, in order."""
    batches, submit = [], RabbitProducer.submit
    monkeypatch.setattr(
        RabbitProducer, "submit", lambda self, batch, on_over: (batches.append(batch), submit(self, batch, on_over))
    )
    return batches


def noise():
    """Return a text that exceeds the server's limit even after compression."""
    return os.urandom(SIZE * 15 // 16).hex()


def test_ends_share_a_message_and_follow_the_dead_letter_and_its_alert(mill, world, submitted):
    members = [mill.number.prepare(value) for value in range(5)]
    job = mill.finish.enqueue([member.ended for member in members])

    with mill.holding(*members) as (consumer, (dying, *others)):
        consumer.settle([(each, Done(b"1", run=a_run())) for each in others])
        until(lambda: submitted)
        alert = mill.number.prepare(9).message
        consumer.settle([(dying, Dead("failed", "no", follow_ups=(alert,)))])
        until(lambda: len(submitted) == 4)

    sent = [envelope for batch in submitted for envelope in batch.envelopes]
    queues = ["dibs.gate.flows", "default.dead", "default", "dibs.gate.flows"]
    assert [envelope.routing_key for envelope in sent] == [world.stored(queue) for queue in queues]
    assert [record.job for record in records.decode(sent[0].body)] == [member.id for member in members[1:]]
    assert mill.result(job) == ["dead", "done", "done", "done", "done"]


def test_a_queue_is_not_drained_while_an_end_is_on_its_way_to_the_log(mill, monkeypatch):
    member = mill.number.prepare(1)
    job = mill.total.enqueue([member.output])
    withheld, submit = [], RabbitProducer.submit

    with mill.holding(member) as (consumer, (held,)):
        with monkeypatch.context() as patch:
            patch.setattr(RabbitProducer, "submit", lambda *arguments: withheld.append(arguments))
            consumer.settle([(held, Done(b"1", run=a_run()))])
            until(lambda: withheld)
        is_drained = are_drained(mill.app.broker.queues(["default"]), ["default"])
        submit(*withheld[0])

        assert not is_drained
        assert receive(consumer, 1)[0].message.id == job.id


def test_a_process_that_waits_gets_the_end_of_a_fan_out_through_its_reply_queue(mill):
    ledger = mill.app.broker.ledger
    ledger.workers()
    until(lambda: (ledger._replies()._since or math.inf) < now_ms() - 1)
    job = mill.tree.enqueue(0)
    ending = ledger.watch(job.id, is_ours=True)

    mill.drain("done", job)

    assert json_of(ending.result(TIMEOUT).result) == b"11"


def test_a_flow_above_the_servers_limit_is_refused_and_leaves_no_job(mill):
    member = mill.app.task(name="large")(lambda text: text[0]).prepare(noise())

    with pytest.raises(MessageTooLarge, match=str(SIZE)):
        mill.number.enqueue(member.output)

    assert mill.result(mill.number.enqueue(mill.number.prepare(7).output)) == 7
    assert status(mill.app.broker, member.id) is None


def test_a_result_above_the_servers_limit_that_is_not_kept_is_an_end_without_a_result(mill):
    member = mill.app.task(name="large", keep=0)(noise).prepare()

    assert mill.result(mill.finish.enqueue([member.ended])) == ["done"]


def test_a_needed_result_above_the_servers_limit_makes_its_job_the_dead_letter(mill, caplog):
    results = ["x" * (SIZE // 2), "x" * SIZE]
    member = mill.app.task(name="large")(lambda: results.pop()).prepare()  # noqa: PLW0108
    job = mill.app.task(name="first")(lambda text: text[0]).enqueue(member.output)

    mill.drain("dead", member, job)
    assert "max_message_size" in mill.has("dead", member).error
    assert f"job set aside reason=failed job={member.id} error=The result cannot be stored" in caplog.text
    mill.replay(1)

    assert mill.result(job) == "x"


def test_a_fan_out_above_the_servers_limit_is_a_dead_letter(mill):
    measure = mill.app.task(name="measure")(lambda text: text[0])
    wide = mill.app.task(name="wide")(lambda: measure.prepare(noise()).output)
    alone, member = wide.enqueue(), wide.prepare()

    assert mill.result(mill.finish.enqueue([member.ended])) == ["dead"]
    mill.drain("dead", alone)
    assert {letter.id for letter in mill.letters() if "MessageTooLarge" in letter.error} == {alone.id, member.id}


def test_the_ledger_gets_all_members_of_a_flow_that_exceeds_its_buffer(mill, monkeypatch):
    monkeypatch.setattr(writer, "MOST_BYTES", 1000)
    members = [mill.number.prepare(value) for value in range(250)]

    job = mill.total.enqueue([member.output for member in members])

    assert mill.has("pending", job).progress.total == 250
    assert len(mill.app.broker.ledger.find([member.id for member in members])) == 250


def test_a_member_that_an_older_version_replayed_into_its_queue_continues_its_flow(mill):
    mill.broken = {1}
    job = mill.total.enqueue([mill.number.prepare(1).output])
    mill.drain("dead", job)
    broker, (letter,) = mill.app.broker, mill.letters()
    mill.broken = set()

    broker._producer().publish(batch_of([wire.without_history(letter.message, now_ms())], broker._names), TIMEOUT)
    with mill.holding(letter) as (consumer, (held,)):
        consumer.settle([(held, RetryIn(0, held.message.after_failure("again"), a_run()))])

    assert mill.result(job) == 1


def test_without_a_ledger_a_running_worker_finds_the_first_flow(world, monkeypatch):
    monkeypatch.setattr(gated, "_SEARCH", Backoff(first=0.05, jitter=False))
    with ExitStack() as stack:
        worker, producer = (
            stack.enter_context(closing(Dibs(f"{world.url}?ledger=off", namespace=world.namespace))) for _ in range(2)
        )
        world.open().declare(Mill(worker).app.declared())
        consumer, mill = worker.broker.consume(["default"], limit=1), Mill(producer)
        searches = []
        monkeypatch.setattr(gated, "publish_confirmed", counting(gated.publish_confirmed, searches))
        until(lambda: len(searches) > 1)
        assert not consumer.uses_gate

        job = mill.total.enqueue([mill.number.prepare(1).output])
        consumer.settle([(receive(consumer, 1)[0], Done(b"1"))])

        assert receive(consumer, 1)[0].message.id == job.id


def test_without_a_ledger_a_flow_has_its_boxes_and_its_cause_but_no_times(world):
    with closing(Dibs(f"{world.url}?ledger=off", namespace=world.namespace)) as app:
        mill = Mill(app)
        world.open().declare(app.declared())
        call = mill.number.prepare(1)
        job = mill.total.enqueue([call.output])

        with mill.holding(call) as (consumer, (held,)):
            consumer.settle([(held, Dead("failed", "KeyError: 'a'"))])
            until(lambda: app.control.flows(status="stalled"))
            flow = app.control.flow(job.id)

    assert [box.counts for box in flow.boxes] == [{"dead": 1}, {"stalled": 1}]
    assert [(cause.id, cause.reason, cause.error) for cause in flow.causes] == [(call.id, "failed", "KeyError: 'a'")]
    assert flow.note.startswith("Times are missing.")


def test_two_flows_with_one_id_can_both_be_shown(mill):
    mill.total.using(id="nightly").enqueue([mill.part(1).output])
    mill.finish.using(id="nightly").enqueue([mill.part(2).ended])
    control = mill.app.control

    with mill.holding():
        until(lambda: mill.app.broker.flows.summary().unfinished_flows == 2)

        assert [control.flow(flow.id).task for flow in control.flows()] == ["finish", "total"]
        assert control.flow("nightly").task == "finish"


def counting(function, calls):
    return lambda *arguments, **options: (calls.append(arguments), function(*arguments, **options))[1]


def test_the_documented_permissions_suffice_for_flows(mill, world, rabbit_node):
    mill.result(mill.number.enqueue(mill.number.prepare(0).output))  # declares everything
    with ExitStack() as stack:

        def login(*rows):
            url = stack.enter_context(documented_user(rabbit_node, world, *rows))
            return Mill(stack.enter_context(closing(Dibs(url, namespace=world.namespace, declare=False))))

        extra = "Worker or operator with limits"
        producer, worker, operator = login("Producer"), login("Worker", extra), login("Operator", extra)
        member = producer.number.prepare(1)
        job = producer.total.enqueue([member.output])
        consumer = worker.app.broker.consume(["default"], limit=1)

        consumer.settle([(receive(consumer, 1)[0], Dead("failed", "no"))])
        mill.has("dead", job)
        assert operator.app.broker.flows.links(job.id).cause.id == member.id
        operator.replay(1)
        consumer.settle([(receive(consumer, 1)[0], Dead("failed", "no"))])
        until(operator.letters)
        assert operator.app.broker.drop("default", EVERY) == 1

        mill.has("cancelled", job)


def test_reused_ids_are_new_jobs_and_show_as_they_were_given(mill):
    report = mill.app.task(name="report")(lambda day, child="child": mill.number.using(id=child).prepare(day).output)

    for day in (1, 2):
        root = report.using(id="root").enqueue(day)
        last = mill.total.using(id="last").enqueue([report.using(id="input").prepare(day, "inner").output])

        assert (mill.result(root), mill.result(last)) == (day, day)
    assert [mill.app.job(each).info().tags["dibs-flow"] for each in ("child", "input")] == ["root", "last"]
    with mill.holding():
        until(lambda: mill.app.broker.flows.summary().has_reader)
        links = mill.app.broker.flows.links("last")
    assert (links.flow, links.waits_for.first[0].id) == ("last", "input")


def test_a_waiter_does_not_get_the_result_of_an_earlier_job_with_its_id(mill):
    broker, second = mill.app.broker, now_ms() // 1000 * 1000 - 1000
    broker.declare(mill.app.declared())
    call = mill.number.using(id="report").prepare(1).message
    broker.send([replace(call, enqueued=second + 1), replace(call, enqueued=second + 2)])
    waiter = broker.ledger.watch("report", is_ours=True)
    until(lambda: broker.ledger._replies()._waiting)

    with closing(broker.consume(["default"], limit=2)) as consumer:
        held = sorted(receive(consumer, 2), key=lambda each: each.message.enqueued)
        consumer.settle([(each, Done(b"%d" % day, run=a_run())) for day, each in enumerate(held, 1)])

        assert waiter.result(TIMEOUT).result == b"2"
    assert mill.app.job("report").result(TIMEOUT) == 2


def test_members_and_plain_jobs_keep_the_order_of_one_send(mill):
    seen = []
    book = mill.app.task(name="book", limit=Limit("account", ordered=True))(lambda entry: seen.extend([entry]))
    calls = [book.prepare(entry) for entry in range(6)]
    last = [mill.number.using(after=inputs).prepare(1) for inputs in ([calls[0], calls[4]], calls[2])]

    mill.drain("done", *mill.app.enqueue_many([*calls, *last]))

    assert seen == list(range(6))
