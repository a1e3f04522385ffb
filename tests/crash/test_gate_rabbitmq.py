"""Unique and limited jobs on a real server: killed leaders, workers and servers, and what operators do to it."""

import asyncio
import os
import subprocess
import sys
import time
from contextlib import ExitStack, closing

import pytest

from dibs import AccessRefused, BrokerBusy, BrokerError, Dead, Dibs, Done, ResultCancelled
from dibs.brokers import connect
from dibs.brokers.rabbitmq.amqp import probe
from dibs.brokers.rabbitmq.amqp.channel import Channel
from dibs.brokers.rabbitmq.gate.consumer import participant
from dibs.brokers.rabbitmq.gate.decisions import renewals
from dibs.brokers.rabbitmq.gate.leader import backlog, intake, leader
from dibs.brokers.rabbitmq.gate.leader import state as leader_state
from dibs.brokers.rabbitmq.gate.protocol import TICK
from dibs.brokers.rabbitmq.queues.topology import Topology
from dibs.model.keys import Keys, with_keys
from dibs.tools.move.mover import Mover
from tests.conformance.asking import status
from tests.conformance.gated import API, Shop, work
from tests.support.limited_jobs import limited
from tests.support.rabbit_releases import RELEASE
from tests.support.rabbitmq.permissions import documented_user
from tests.support.remote import RemoteConsumer
from tests.support.waiting import is_idle_while_full, job, receive, receive_nothing, until
from tests.support.workers import ROOT

pytestmark = pytest.mark.parametrize("world", ["rabbitmq"], indirect=True)


@pytest.fixture
def app(world):
    world.open()._known.update(["default", "other"])  # so that the world deletes them
    with closing(Dibs(world.url, namespace=world.namespace)) as made:
        yield made


@pytest.fixture
def shop(app):
    with closing(Shop(app)) as made:
        yield made


def ids(deliveries):
    return [delivery.message.id for delivery in deliveries]


def ready(broker, queue="q"):
    return next(info.ready for info in broker.queues([queue]) if info.name == queue)


def finish(consumer, messages):
    """Run jobs until all of these have run."""
    missing = {message.id for message in messages}
    while missing:
        (delivery,) = receive(consumer, 1)
        consumer.settle([(delivery, Done())])
        missing.discard(delivery.message.id)


@pytest.mark.parametrize("end", ["kill", "close"])
def test_the_end_of_the_leader_frees_its_own_keys_and_no_others(world, end):
    broker, jobs = world.open(), [limited("a"), limited("b"), limited("b")]
    broker.send(jobs)
    first = RemoteConsumer(world.url, world.namespace, ["q"], limit=1)
    try:
        assert ids(first.receive(1)) == [jobs[0].id]
        consumer = broker.consume(["q"], limit=4)
        (running,) = receive(consumer, 1)
    finally:
        getattr(first, end)()

    (again,) = receive(consumer, 1)

    assert (again.message.id, again.returns) == (jobs[0].id, int(end == "kill"))
    assert receive_nothing(consumer)
    consumer.settle([(running, Done())])
    assert ids(receive(consumer, 1)) == [jobs[2].id]


def test_a_job_that_kills_the_only_worker_again_and_again_is_counted(world):
    broker, returns = world.open(), []
    broker.send([limited()])

    for _ in range(3):
        remote = RemoteConsumer(world.url, world.namespace, ["q"], limit=1)
        try:
            returns += [delivery.returns for delivery in remote.receive(1)]
            until(lambda: (answer := broker.gate.count()) and not answer.counts)
        finally:
            remote.kill()

    assert returns == [0, 1, 2]


def test_a_running_job_keeps_its_key_through_a_kill_of_the_server(world, rabbit_node):
    broker, jobs = world.open(), [limited(), limited()]
    broker.send(jobs)
    consumer = broker.consume(["q"], limit=2)
    (running,) = receive(consumer, 1)
    broker.send([job("last")])  # RabbitMQ 3.10 forgets the queue that it made last before a kill

    rabbit_node.kill()
    until(consumer.lost)
    rabbit_node.start()

    until(lambda: not consumer.receive(0) and not consumer.lost(), within=180)
    assert receive_nothing(consumer)
    consumer.settle([(running, Done())])
    assert ids(receive(consumer, 1)) == [jobs[1].id]


@pytest.mark.parametrize("queue", ["reports", "jobs"])
def test_deleting_a_queue_of_the_gate_blocks_no_key(world, queue):
    broker, waiting = world.open(), limited()
    broker.send([limited(), waiting])
    consumer = broker.consume(["q"], limit=2)
    (running,) = receive(consumer, 1)
    worker_state = consumer._participant.reporter.worker_state
    inbox, term = worker_state.inbox, worker_state.seen[0]

    with world.channel() as channel:
        channel.queue_delete(world.stored(f"dibs.gate.{queue}"))
    until(lambda: worker_state.seen[0] > (term if worker_state.inbox == inbox else 0))  # a reconnect resets the term
    world.open().send([later := limited()])

    assert receive_nothing(consumer)
    consumer.settle([(running, Done())])
    assert ids(receive(consumer, 1)) == [waiting.id if queue == "reports" else later.id]


def test_an_alarm_stops_neither_plain_jobs_nor_counting(shop, rabbit_node, world):
    gated, plain = shop.limited.enqueue(1), shop.plain.using(queue="other").enqueue(1)
    shop.has("api", waiting=1)
    operator = world.open()
    until(lambda: status(operator, gated.id))  # in the alarm, the ledger accepts no entry

    def is_refused():
        try:
            operator.gate.report()
        except BrokerBusy:
            return True
        return False

    with rabbit_node.alarm():
        until(is_refused)
        until(lambda: ready(operator, "default") == 1)
        shop.start(plain, on=shop.consume("other"))

    assert shop.start(gated)


def test_an_app_without_gated_jobs_has_no_gate_and_its_workers_join_a_new_one(world):
    broker = world.open()
    consumer = broker.consume(["q"], limit=1)
    broker.cancel(["unknown"])
    assert (ready(broker), broker.purge("q", state="ready"), broker.gate.report().limits) == (0, 0, [])
    assert (consumer.receive(1), consumer._participant, world.exists("dibs.gate.jobs")) == ([], None, False)

    world.open().send([sent := limited()])

    assert ids(receive(consumer, 1)) == [sent.id]


def test_a_worker_without_a_ledger_finds_the_gate_and_one_with_a_ledger_announces_it(world, monkeypatch):
    with closing(connect(f"{world.url}?ledger=off", namespace=world.namespace)) as broker:
        broker.send([sent := limited()])
        assert ids(receive(broker.consume(["q"], limit=1), 1)) == [sent.id]

    announce = Topology.announce_gate

    async def announce_slowly(*arguments):
        await asyncio.sleep(1.1 * TICK)
        await announce(*arguments)

    monkeypatch.setattr(Topology, "announce_gate", announce_slowly)
    world.open().consume(["other"], limit=1).declare_limits({})

    assert ids(receive(world.open().consume(["q"], limit=1), 1)) == [sent.id]


def test_jobs_are_counted_purged_and_moved_without_a_worker(world, tmp_path):
    moved = [limited(queue="moved"), limited(queue="moved", delay=3600)]
    world.open().send([*(limited() for _ in range(600)), limited(delay=3600), job("q"), *moved])
    operator = world.open()
    until(lambda: (ready(operator), ready(operator, "moved"), operator.gate.report().unread) == (601, 1, 603))

    assert operator.purge("q", state="ready") == 601
    with closing(connect(f"sqlite:///{tmp_path}/target.db")) as target:
        Mover(operator, target, types={}, on_doubt=pytest.fail, on_progress=bool).run(["moved"])
        assert [target.ledger.job(each.id).status for each in moved] == ["ready", "delayed"]

    until(lambda: ready(operator) == ready(operator, "moved") == 0)
    operator.consume(["q"], limit=1).declare_limits({})
    until(lambda: [(each.waiting, each.delayed) for each in operator.gate.report().limits] == [(0, 1)])


def test_a_leader_may_connect_before_its_constructor_has_returned(world, monkeypatch, caplog):
    candidate = leader.CandidateLink

    def late(*arguments):
        link = candidate(*arguments)
        until(lambda: link.trouble is None or link.error)
        time.sleep(2 * TICK)  # it may announce the gate for one tick
        return link

    monkeypatch.setattr(leader, "CandidateLink", late)
    broker = world.open()
    broker.send([limited()])
    until(lambda: ready(broker) == 1)

    assert broker.purge("q", state="ready") == 1
    assert "cannot coordinate" not in caplog.text


def test_a_move_that_fails_leaves_its_jobs_and_marks_the_doubtful_ones(world):
    broker = world.open()
    broker.send([limited(), limited()])

    for doubts in ([False, False], [True, False]):
        with closing(broker.source()) as source, closing(source.take(["q"], "ready")) as batches:
            pieces = next(batches)
            source.leave_in_doubt(pieces[:1])

        assert [piece.is_doubtful for piece in pieces] == doubts


def test_a_call_after_a_cancel_runs(app):
    task = app.task(name="unique", unique="key")(work)
    first, merged = task.enqueue(7, "first"), task.enqueue(7, "merged")
    merged.cancel()
    later = task.enqueue(7, "later")

    until(app.drain)

    assert later.result(60) == "later"
    for cancelled in (first, merged):
        with pytest.raises(ResultCancelled):
            cancelled.result(60)


def test_a_call_after_the_result_is_not_skipped_although_reports_lag(shop, monkeypatch):
    monkeypatch.setattr(participant, "_OVER_TIMEOUT", 3600, raising=False)
    shop.start(first := shop.skipping.enqueue(7))
    until(lambda: status(shop.app.broker, first.id))
    on_report = leader_state.LeaderState.on_report
    monkeypatch.setattr(
        leader_state.LeaderState,
        "on_report",
        lambda *arguments: asyncio.get_running_loop().call_later(0.5, on_report, *arguments),
    )

    shop.end(first)
    first.result(60)

    assert shop.start(shop.skipping.enqueue(7))


@pytest.mark.parametrize("is_closing", [False, True])
def test_the_result_of_a_skipping_job_is_stored_without_a_leader(shop, monkeypatch, is_closing):
    monkeypatch.setattr(participant, "_OVER_TIMEOUT", 3600 if is_closing else 0.01)
    shop.start(running := shop.skipping.enqueue(7))
    shop.consumer._participant._leader.close()

    shop.end(running, Done(b"1"))
    if is_closing:
        shop.close()

    assert running.result(60) == 1


def test_a_busy_server_that_counts_no_job_or_leader_is_asked_again(shop, monkeypatch):
    shop.limited.enqueue(1)
    shop.plain.using(queue="other").enqueue(1)
    shop.has("api", waiting=1)
    call, asked = Channel.call, set()

    async def time_out_once(channel, method, **options):
        answer = await call(channel, method, **options)
        if options.get("passive") and "queue" in options and channel not in asked:
            asked.add(channel)
            await asyncio.sleep(0.3)
            answer.message_count = answer.consumer_count = 0
        return answer

    monkeypatch.setattr(Channel, "call", time_out_once)
    monkeypatch.setattr(probe, "_RECOUNT_FOR", 60)

    assert (shop.counts("api"), ready(shop.app.broker, "other")) == ((0, 1, 0), 1)


def test_a_merged_id_leads_to_its_job_after_a_takeover_and_a_purge(shop, world):
    with closing(Dibs(world.url, namespace=world.namespace)) as other:
        waiting = other.task(name="unique", unique="key")(work).using(delay=3600).enqueue(7)
    shop.app.control.purge("default")
    shop.app.broker.ledger.workers()  # from now on, this process hears of its jobs through its reply queue
    call = shop.unique.enqueue(7)
    ending = shop.app.broker.ledger.watch(call.id, is_ours=True)
    shop.has_merged(call, waiting)
    shop.stop(shop.consumer)
    shop.consume()

    world.open().cancel([call.id])

    assert ending.result(60).status == "cancelled"


def test_a_merged_id_selects_the_dead_letter_of_its_job(shop, world, capfd):
    first, call = shop.unique.enqueue(7), shop.unique.enqueue(7)
    shop.has_merged(call, first)
    shop.start(first)
    shop.end(first, Dead("failed", ""))
    until(lambda: [letter.id for letter in shop.app.control.dead(call.id)] == [first.id])
    command = [sys.executable, "-m", "dibs", "dead", "replay", call.id, "--app", "tests.crash.gated_app:app"]
    env = os.environ | {"DIBS_URL": world.url, "DIBS_TEST_NAMESPACE": world.namespace}

    until(lambda: subprocess.run(command, env=env, cwd=ROOT, check=False).returncode == 0)

    assert "replayed 1" in capfd.readouterr().out
    shop.start(first)
    shop.end(first, Dead("failed", ""))
    until(lambda: shop.app.control.drop(call.id) == 1)


def test_calls_with_one_id_get_the_result_of_their_job(shop):
    broker = shop.app.broker
    calls = [with_keys(job("default", id="own", enqueued=at), Keys(unique="a")) for at in (1000, 5000)]
    broker.send(calls)
    shop.has("", waiting=1)

    shop.start(calls[0])
    shop.end(calls[0], Done(b"1"))

    until(lambda: status(broker, "own") == "done")
    assert shop.starts_nothing()


def test_slow_jobs_of_both_kinds_take_turns(shop):
    shop.app.enqueue_many(task.prepare(key) for task in (shop.plain, shop.limited) for key in range(50))
    shop.has("api", waiting=50)
    tasks = []

    while min(tasks.count("plain"), tasks.count("limited")) < 4:
        (delivery,) = receive(shop.consumer, 1)
        assert is_idle_while_full(shop.consumer, within=0.1)
        shop.consumer.settle([(delivery, Done())])
        tasks.append(delivery.message.task)

    assert len(tasks) < 50


def test_the_leader_grows_to_its_capacity_and_renews_its_jobs(world, monkeypatch):
    monkeypatch.setattr(backlog, "MAX_JOBS", 20)
    monkeypatch.setattr(intake, "_WINDOW", 5)
    broker, jobs = world.open(), [limited() for _ in range(30)]
    broker.send([*jobs, unread := limited("b", "other")])
    consumer = broker.consume(["other"], limit=1)
    consumer.declare_limits({})
    until(lambda: (report := broker.gate.report()).is_full and report.unread >= 11)
    assert receive_nothing(consumer)

    with monkeypatch.context() as patch:
        patch.setattr(renewals, "RENEW_AFTER", 1)
        finish(consumer, [unread])

    finish(broker.consume(["q"], limit=1), jobs)


def test_a_job_of_the_largest_size_passes_and_a_foreign_message_does_no_harm(world, rabbit_node):
    with rabbit_node.message_limit(200_000):
        broker = world.open()
        broker.send([sent := limited(body=bytes(range(200)) * 1000, headers={"h": [1, {"a": None}]}, priority=9)])
        with world.channel() as channel:
            channel.confirm_delivery()
            for queue in ("jobs", "reports"):
                channel.basic_publish("", world.stored(f"dibs.gate.{queue}"), b"hello")

        consumer = broker.consume(["q"], limit=1)
        consumer.declare_limits({"api": 1})

        assert [delivery.message for delivery in receive(consumer, 1)] == [sent]


def test_the_documented_permissions_suffice_and_missing_ones_are_named(app, world, rabbit_node, caplog):
    with ExitStack() as stack:

        def login(*rows):
            url = stack.enter_context(documented_user(rabbit_node, world, *rows))
            made = stack.enter_context(closing(Dibs(url, namespace=world.namespace, declare=False)))
            made.task(name="limited", limit=API)(work)
            return made

        extra = "Worker or operator with limits"
        task, worker, operator = login("Producer").tasks["limited"], login("Worker", extra), login("Operator", extra)
        app.broker.consume(["default"], limit=1).close()
        with pytest.raises(BrokerError, match="declare=False"):
            task.enqueue(1)
        app.task(name="limited", limit=API)(work).enqueue(1)
        task.enqueue(1)
        assert operator.control.purge("default") == 2
        operator.broker.gate.override("api", 2)

        sent = [task.enqueue(1).id for _ in range(3)]
        assert set(ids(receive(worker.broker.consume(["default"], limit=3), 2))) == set(sent[:2])
        until(lambda: operator.broker.gate.blockers(sent[2]))

        assert "gate" not in repr(operator.broker.examine().rabbitmq.denials)
        restricted = login("Operator")
        with pytest.raises(AccessRefused, match=r"dibs\.gate"):
            restricted.control.purge("default")
        # From 4.3 on, this user cannot see that there is a gate.
        assert ("gate" in repr(restricted.broker.examine().rabbitmq.denials)) == (RELEASE.version < (4, 3))
        caplog.clear()
        consumer = login("Worker").broker.consume(["default"], limit=1)
        until(lambda: not consumer.receive(1) and "need permission to configure" in caplog.text)
