"""A worker and a leader of different protocols, around a simulated server. `tests/compat` has the real releases."""

from contextlib import closing

import msgspec
import pytest
from msgspec.structs import replace

from dibs.brokers.rabbitmq.gate.consumer.worker_state import WorkerState
from dibs.brokers.rabbitmq.gate.protocol import PROBE, PROTOCOL, Answer, Assignment, EndWaits, Hold, Offer, WorkOrder
from dibs.model.keys import Keys, Terms
from tests.brokers.rabbitmq.gate.flow_simulation import FlowServer, FlowWorker, member
from tests.brokers.rabbitmq.gate.simulation import UNIQUE, transmit
from tests.support.waiting import job

pytestmark = pytest.mark.parametrize("other", [0, PROTOCOL + 1])


class Foreign(FlowWorker):
    """A worker that takes every job that it gets, whatever protocol it reports."""

    def __init__(self, server, protocol, slots=1, takes=None):
        self.protocol = protocol
        super().__init__(server, slots, takes)

    def report(self):
        super().report()
        reports = self.server.reports.ready
        reports.append(transmit(replace(reports.pop(), protocol=self.protocol)))


@pytest.fixture
def server():
    with closing(FlowServer()) as made:
        made.run()
        yield made


def holding(server, protocol):
    """Return a worker of this protocol that runs "a" since a former leader, while "b" waits for the same key."""
    worker = Foreign(server, PROTOCOL)
    server.enqueue("a")
    server.enqueue("b")
    server.run()
    worker.protocol = protocol
    worker.report()
    return worker


def test_a_leader_gives_jobs_and_members_only_to_workers_of_its_protocol(server, other):
    foreign = Foreign(server, other, slots=5)
    server.enqueue("limited")
    server.enqueue("unique", UNIQUE)
    server.send(member("member"))
    server.run(3)
    assert server.starts == []

    own = server.worker(5)
    server.run(1)

    assert (foreign.ids, sorted(own.ids)) == ([], ["limited", "member", "unique"])


def test_a_leader_names_each_foreign_worker_once(server, other, caplog):
    first, _ = Foreign(server, other), Foreign(server, other)
    server.run(3)
    first.disconnect()
    first.connect()
    server.run(3)

    assert [record.levelname for record in caplog.records] == ["WARNING"] * 2
    assert f"peer={first.worker_state._name} queues=q peer_protocol={other} " in caplog.text


def test_the_running_job_of_a_foreign_worker_keeps_its_key_until_it_has_ended(server, other):
    foreign, own = holding(server, other), server.worker()
    server.replace_leader()
    server.run(3)
    assert own.ids == []

    foreign.finish()
    server.run(1)

    assert (foreign.ids, own.ids, server.starts) == ([], ["b"], ["a", "b"])


def test_the_stored_report_of_a_stopped_worker_ends_its_job_without_a_warning(server, other, caplog):
    foreign = holding(server, other)
    foreign.finish()
    foreign.disconnect()
    server.replace_leader()

    server.worker()
    server.run(2)
    server.drain()

    assert (server.starts, len(server.jobs), caplog.text) == (["a", "b"], 0, "")


def test_the_limits_of_a_foreign_worker_do_not_count(server, other):
    Foreign(server, other, slots=0).terms = {"api": Terms(running=2)}
    server.run(2)
    own = server.worker(2)

    for job_id in "ab":
        server.enqueue(job_id, Keys(limit="api", running=1))
    server.run(2)

    assert own.ids == ["a"]


def test_a_foreign_move_gets_no_job_and_does_not_hear_that_none_is_left(server, other):
    server.enqueue("a")
    move = Foreign(server, other, takes="ready")

    server.run(3)

    assert (move.ids, {order.has_more for order in move.orders}) == ([], {None})


def test_a_foreign_program_changes_nothing_and_gets_only_the_protocol(server, other, caplog):
    worker = server.worker()
    server.enqueue("a", due=server.now + 3_600_000)
    server.run()

    for topic in (EndWaits(["a"]), "counts", PROBE.topic):
        server.send_question(topic, other)
    server.run(1)

    assert (worker.ids, server.answers) == ([], [Answer("", protocol=PROTOCOL)] * 3)
    assert caplog.text.count(f"peer_protocol={other} ") == 1


def test_a_worker_declines_the_jobs_of_a_foreign_leader_and_asks_again_when_that_one_has_gone(other):
    state, offer = WorkerState(), Offer(["q"], room=1)
    held, new = (Assignment(token, Hold(None), job("q")) for token in ("held", "new"))
    state.accept(WorkOrder((1, 1), [held], protocol=PROTOCOL))

    assert state.accept(WorkOrder((2, 1), [held, new], protocol=other)) == []
    report = state.report(offer)
    assert (report.seen, report.offer, list(report.holds), report.declined) == ((2, 1), Offer(), ["held"], ["new"])

    assert state.accept(WorkOrder((3, 1), [new], protocol=PROTOCOL)) == [new]
    assert state.report(offer).offer == offer


def test_an_order_leaves_no_field_to_the_defaults_of_another_protocol(other):
    fields = msgspec.msgpack.decode(msgspec.msgpack.encode(WorkOrder((1, 1), protocol=other)))

    assert fields.keys() >= set(WorkOrder.__struct_fields__)
