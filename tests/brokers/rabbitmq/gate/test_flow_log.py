"""The log of flows on a real server: snapshots, the server's limits, and a leader that cannot read the log."""

import os
from contextlib import closing

import pytest

from dibs import Dibs, Done
from dibs.brokers import faults
from dibs.brokers.flows.contract import FlowSummary
from dibs.brokers.rabbitmq.gate.flows import link as flow_link
from dibs.brokers.rabbitmq.gate.flows import releases as flow_releases
from dibs.brokers.rabbitmq.gate.flows import state as flow_state
from dibs.errors import BrokerError
from dibs.model.backoff import Backoff
from tests.conformance.asking import a_run
from tests.conformance.flowing import Mill
from tests.conformance.gated import API, work
from tests.support.waiting import receive, until
from tests.support.worlds_rabbitmq import RabbitWorld

pytestmark = pytest.mark.releases

#: Amazon MQ's default.
SIZE = 524_288
LOG = "dibs.gate.flows"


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
def snapshots(monkeypatch):
    """The number of jobs in each snapshot that has replaced the log."""
    counts, replace_log = [], flow_link.FlowLink._replace_log

    async def counted(self, channel, snapshot):
        await replace_log(self, channel, snapshot)
        counts.append(self._state.table.count_steps())

    monkeypatch.setattr(flow_link.FlowLink, "_replace_log", counted)
    return counts


def large_result(size):
    return b'"%b"' % os.urandom(size // 2).hex().encode()


def test_a_table_above_the_servers_limit_is_replaced_and_then_forgotten(mill, snapshots, monkeypatch):
    monkeypatch.setattr(flow_state, "MIN_HELD", 1)
    flows = mill.app.broker.flows
    members = [mill.number.prepare(value) for value in range(4)]
    job = mill.number.using(after=members).enqueue(7)
    with mill.holding(*members) as (consumer, held):
        for delivery in held:
            consumer.settle([(delivery, Done(large_result(400_000), run=a_run()))])
        receive(consumer, 1)
        before = len(snapshots)
        monkeypatch.setattr(flow_state, "SNAPSHOT_AFTER", 0)
        until(lambda: len(snapshots) > before)
        monkeypatch.setattr(flow_state, "SNAPSHOT_AFTER", 1)

    with mill.holding(job) as (consumer, held):
        assert flows.links(job.id).waits_for.counts[0].status == "done"
        monkeypatch.setattr(flow_state, "REMEMBER", 0)
        consumer.settle([(held[0], Done(run=a_run()))])
        until(lambda: snapshots[-1] == 0)

    monkeypatch.setattr(flow_state, "REMEMBER", 600_000)
    with mill.holding():  # a leader that is slow to close leaves its last barrier, which only a successor removes
        until(lambda: flows.summary() == FlowSummary())
        assert flows.links(job.id) is None


def test_arguments_above_the_servers_limit_make_a_dead_letter(mill):
    members = [mill.number.prepare(value) for value in range(2)]
    job = mill.total.enqueue([member.output for member in members])

    with mill.holding(*members) as (consumer, held):
        consumer.settle([(delivery, Done(large_result(300_000), run=a_run())) for delivery in held])
    mill.drain("dead", job)

    (letter,) = mill.letters()
    assert (letter.message.id, letter.reason) == (job.id, "bad-arguments")
    assert f"at most {SIZE}" in letter.error


def test_a_flow_outlives_more_leaders_than_a_policys_delivery_limit(mill, world, rabbit_node, monkeypatch):
    monkeypatch.setattr(flow_state, "_MAX_REDELIVERIES", 1)
    with rabbit_node.policy(f"^{world.stored(LOG)}$", {"delivery-limit": 2}):
        member = mill.number.prepare(1)
        job = mill.total.enqueue([member.output])

        for _ in range(4):
            with mill.holding(member):
                pass

        assert mill.result(job) == 1


def test_a_purge_without_a_worker_cancels_members_beyond_the_window(mill, monkeypatch):
    monkeypatch.setattr(flow_releases, "WINDOW", 2)
    monkeypatch.setattr(flow_releases, "_PAGE", 2)
    job = mill.total.enqueue([mill.number.prepare(value).output for value in range(7)])

    assert mill.app.broker.purge("default", state="ready") == 7

    mill.has("cancelled", job)


def test_without_a_leader_the_summary_and_the_links_say_so(mill):
    flows = mill.app.broker.flows
    assert (flows.summary(), flows.links("unknown")) == (FlowSummary(), None)

    job = mill.total.enqueue([mill.number.prepare(1).output])

    until(lambda: flows.summary() == FlowSummary(unread=1, has_reader=False))
    with pytest.raises(BrokerError, match="Start a worker"):
        flows.links(job.id)


def test_a_leader_that_may_not_read_the_log_says_so_and_serves_limited_jobs(
    mill, world, rabbit_node, caplog, monkeypatch
):
    monkeypatch.setattr(flow_link, "_REOPEN", Backoff(first=0.05, limit=0.05))
    monkeypatch.setattr(faults, "LASTS_AFTER", 0)
    monkeypatch.setattr(faults, "OVER_AFTER", 0)
    member = mill.number.prepare(1)
    mill.total.enqueue([member.output])
    limited = mill.app.task(name="limited", limit=API)(work).enqueue(1)

    with (
        rabbit_node.user(world.namespace, configure=".*", write=".*", read=r"^(?!.*\.gate\.flows)") as url,
        closing(Dibs(url, namespace=world.namespace)) as app,
        closing(app.broker.consume(["default"], limit=2)) as consumer,
    ):
        consumer.declare_limits({"api": 1})
        assert receive(consumer, 1)[0].message.id == limited.id
        until(lambda: "Flows stand still" in caplog.text)
        assert "Flows stand still" in str(consumer.faults.lasting())

        rabbit_node._call_users("set_permissions", world.namespace, "/", ".*", ".*", ".*")

        assert receive(consumer, 1)[0].message.id == member.id
        until(lambda: consumer.faults.lasting() is None)
    assert caplog.text.count("Flows stand still") == 1
