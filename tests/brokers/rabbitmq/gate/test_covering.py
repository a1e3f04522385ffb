"""Keys that cover a job's children, around a simulated server."""

from contextlib import closing

import pytest

from dibs.brokers.flows import records
from dibs.brokers.rabbitmq.gate.flows import state as flow_state
from dibs.model.keys import Keys
from tests.brokers.rabbitmq.gate.flow_simulation import FlowServer, member
from tests.brokers.rabbitmq.gate.simulation import LIMITED, SKIPPING, UNIQUE

ORDERED = Keys(limit="account", is_ordered=True)


@pytest.fixture
def server(monkeypatch):
    monkeypatch.setattr(flow_state, "SNAPSHOT_AFTER", 10)
    with closing(FlowServer()) as server:
        yield server


def fan_out(server, keys, *, is_reported=True):
    """Let the job "parent" fan out while the log lags behind the reports. Its worker takes no further job."""
    worker = server.worker()
    server.enqueue("parent", keys)
    server.run()
    server.log.is_slow, worker.slots = True, 0
    server.fan_out("parent", member("child"), covers=keys)
    if is_reported:
        worker.worker_state.end(worker.jobs.popitem()[0], keeps_keys=True)
        worker.report()
    else:
        worker.disconnect()


def catch_up(server):
    server.run(1)
    server.log.is_slow = False
    server.run(1)


@pytest.mark.parametrize("is_replaced", [False, True])
@pytest.mark.parametrize("is_reported", [False, True])
@pytest.mark.parametrize("keys", [UNIQUE, LIMITED, ORDERED])
def test_the_key_is_held_without_a_gap_until_the_job_ends(server, keys, is_reported, is_replaced):
    fan_out(server, keys, is_reported=is_reported)
    if is_replaced:
        server.replace_leader()
    server.run(1)

    server.enqueue("next", keys)
    server.worker(9)
    catch_up(server)
    server.run(11)
    server.replace_leader()
    server.run(1)
    assert server.starts == ["parent", "child"]
    server.drain()

    assert (server.starts, server.shown("parent")) == (["parent", "child", "next"], "done")


def test_calls_are_skipped_exactly_until_the_job_ends(server):
    fan_out(server, SKIPPING)
    server.enqueue("unread", SKIPPING)
    catch_up(server)
    server.log.is_slow = True
    server.replace_leader()
    server.enqueue("takeover", SKIPPING)
    catch_up(server)

    server.worker()
    server.drain()
    server.enqueue("after", SKIPPING)
    server.drain()

    assert (server.merges, server.done) == ({"unread": "parent", "takeover": "parent"}, ["child", "after"])


def test_a_cancelled_job_takes_no_call_and_holds_its_key_until_its_child_has_stopped(server):
    fan_out(server, SKIPPING)
    worker = server.worker(9)
    catch_up(server)

    server.cancel("parent")
    server.enqueue("next", SKIPPING)
    server.run()
    server.request_cancel("parent")
    server.run(11)
    assert (worker.ids, server.shown("parent")) == (["child"], "pending")
    worker.finish()
    server.replace_leader()
    server.run(1)

    assert (worker.ids, server.shown("parent")) == (["next"], "cancelled")


def test_a_call_that_waits_behind_a_cancelled_job_is_not_skipped_by_the_next_leader(server):
    fan_out(server, SKIPPING)
    server.worker(9)
    catch_up(server)
    server.request_cancel("parent")
    server.run()
    server.enqueue("next", SKIPPING)
    server.run()

    server.replace_leader()
    server.drain()

    assert server.done == ["child", "next"]


def test_a_stall_frees_the_key_and_a_replay_takes_it_again(server):
    fan_out(server, UNIQUE)
    server.write(records.ended(member("child"), "dead", server.now))
    server.enqueue("stalled", UNIQUE)
    worker = server.worker(9)
    catch_up(server)
    assert worker.ids == ["stalled"]

    worker.finish()
    server.replay(member("child"))
    server.enqueue("replayed", UNIQUE)
    server.run()
    assert worker.ids == ["child"]
    server.drain()

    assert (server.done[-1], server.shown("parent")) == ("replayed", "done")
