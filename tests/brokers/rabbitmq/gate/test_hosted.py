"""The gate on a server with a hosted plan's limits: few connections, few permissions and small messages."""

from contextlib import closing

import msgspec
import pytest

from dibs import Dibs, Done, Limit
from dibs.brokers.rabbitmq.gate.consumer.worker_state import WorkerState
from dibs.brokers.rabbitmq.gate.protocol import PROTOCOL, Assignment, Hold, Offer, WorkOrder
from dibs.brokers.rabbitmq.ledger import health as standstill
from dibs.brokers.rabbitmq.queues.gate_stamp import new_token
from dibs.model.keys import MAX_NAMES_BYTES, MAX_RUNNING, Keys
from tests.conformance.asking import snapshot
from tests.conformance.gated import API, work
from tests.support.waiting import job, receive, until
from tests.support.worlds_rabbitmq import RabbitWorld
from tests.tools.doctor.looking import found, look

SIZE = 524_288
CANNOT_START = "its gate cannot start"


@pytest.fixture
def world(rabbit_node, monkeypatch):
    monkeypatch.setattr(standstill, "_CHECK_EVERY", 0.05)
    with rabbit_node.message_limit(SIZE), closing(RabbitWorld(rabbit_node)) as world:
        yield world


@pytest.mark.parametrize("free", [0, 1])
def test_a_worker_without_connections_for_its_gate_says_so_until_it_has_them(world, rabbit_node, caplog, free):
    with rabbit_node.virtual_host({}) as url, closing(Dibs(url)) as app:
        host = f'<<"{url.rpartition("/")[2]}">>'

        def limit(number):
            rabbit_node.eval(f'ok = rabbit_vhost_limit:set({host}, [{{<<"max-connections">>, {number}}}], <<"t">>).')

        with closing(app.broker.consume(["default"], limit=1)) as consumer:
            consumer.show(snapshot("host:1"))
            until(app.control.workers)
            limit(f"length(rabbit_connection_tracking:list({host})) + {free}")

            consumer.declare_limits({"api": 1})
            until(lambda: app.control.workers()[0].errors)
            errors = app.control.workers()[0].errors
            limit(-1)
            sent = app.task(name="limited", limit=API)(work).enqueue(1)

            assert "connection limit" in errors["gate"]
            assert receive(consumer, 1)[0].message.id == sent.id
            assert app.control.workers()[0].errors == {}
            assert caplog.text.count(CANNOT_START) == 1


def test_the_doctor_names_the_permission_that_a_workers_gate_lacks(world, rabbit_node, caplog):
    rights = {"configure": r"^(?!.*\.gate\.inbox)", "write": ".*", "read": ".*"}
    with (
        rabbit_node.user(world.namespace, **rights) as url,
        closing(Dibs(url, namespace=world.namespace)) as app,
        closing(app.broker.consume(["default"], limit=1)) as consumer,
    ):
        consumer.show(snapshot("host:1"))
        until(app.control.workers)

        consumer.declare_limits({"api": 1})
        until(lambda: CANNOT_START in caplog.text)

        finding = found(look(world.url, namespace=world.namespace))["worker-incomplete"]
        assert "need permission to configure" in finding.why
        assert caplog.text.count(CANNOT_START) == 1


def test_a_worker_takes_no_more_jobs_than_one_report_can_name(world, caplog):
    with closing(Dibs(world.url, namespace=world.namespace)) as app:
        task = app.task(name="limited", limit=Limit("\U0001f600" * 200, running=1000))(work)
        app.enqueue_many([task.prepare(number) for number in range(700)])
        with closing(app.broker.consume(["default"], limit=700)) as consumer:
            consumer.declare_limits({})
            held = []

            until(lambda: held.extend(consumer.receive(700 - len(held))) or "leaves slots free" in caplog.text)
            held += consumer.receive(700 - len(held))
            consumer.settle([(each, Done()) for each in held])
            rest = receive(consumer, 700 - len(held))

    assert 400 < len(held) < 700
    assert len({each.message.id for each in held + rest}) == 700
    assert "max size" not in caplog.text


LONGEST = Keys(limit="n" * (MAX_NAMES_BYTES // 4), by="b" * 32)


@pytest.mark.parametrize(
    ("keys", "least"),
    [
        (Keys(unique="a" * 32, limit="supplier-api", by="b" * 32, running=10_000), 2500),
        (Keys(unique="a" * 32, follows="f" * 200, limit="\U0001f600" * 200, by="b" * 32, running=MAX_RUNNING), 400),
        (Keys(unique="a" * 32, follows="f" * 200, more=(LONGEST,) * 3).with_limit_of(LONGEST), 400),
    ],
)
def test_the_fullest_report_still_fits_after_a_reconnect(keys, least):
    worker_state = WorkerState()
    while room := worker_state.report(Offer(room=100_000)).offer.room:
        jobs = [Assignment(new_token(), Hold(keys, is_over=True), job("q")) for _ in range(room)]
        worker_state.accept(WorkOrder((1, worker_state.seen[1] + 1), jobs, protocol=PROTOCOL))

    worker_state.reconnect("inbox")

    assert len(worker_state.holds) > least
    assert len(msgspec.msgpack.encode(worker_state.report(Offer()))) < SIZE


def test_a_cancel_of_many_ids_reaches_the_job_of_a_merged_call(world):
    with closing(Dibs(world.url, namespace=world.namespace)) as app:
        task = app.task(name="unique", unique="key")(work)
        first, call = task.enqueue(1), task.enqueue(1)
        with closing(app.broker.consume(["default"], limit=1)) as consumer:
            consumer.declare_limits({})
            until(lambda: app.job(call.id).info().id == first.id)

            merged = app.broker.gate.announce_cancel([*(f"{number:0200}" for number in range(3000)), call.id])

            until(lambda: first.status() == "cancelled")
            assert merged == [first.id]
