"""Workers are judged by their locks and leases. A job that a live worker holds never moves."""

from contextlib import closing

import pytest
from msgspec.structs import replace

from dibs.brokers.postgres.consumer import lease, recovery
from dibs.brokers.postgres.consumer.worker_session import PostgresWorkerSession
from dibs.brokers.sql.workers import CLAIM_BITS
from dibs.errors import ReceiptLost
from dibs.outcome import Done
from tests.brokers.postgres.consumers import (  # noqa: F401
    advisory_locks,
    hold,
    let_judge_fixture,
    long_lease_fixture,
    make_steady,
    status,
)
from tests.conformance.asking import snapshot
from tests.support.proxy import Proxy
from tests.support.remote import RemoteConsumer
from tests.support.waiting import job, receive, until

pytestmark = pytest.mark.usefixtures("long_lease")


def end_first_lease(world):
    world.sql("UPDATE dibs.dibs_sessions SET lease = '1 ms' WHERE worker = 1")


def reconnected_judge(world, proxy):
    """Return a consumer that has lost its first connection."""
    judge = world.open(world.url_for(port=proxy.port)).consume(["a"], limit=1)
    proxy.cut()
    assert judge.receive(1) == []
    return judge


def test_a_killed_workers_job_runs_again_without_waiting_for_its_lease(postgres_world):
    postgres_world.open().send([message := job("a")])
    judge = postgres_world.open().consume(["a"], limit=1)
    doomed = RemoteConsumer(postgres_world.url, "", ["a"], limit=1)
    assert len(doomed.receive(1)) == 1
    postgres_world.sql("UPDATE dibs.dibs_sessions SET lease = '1 hour'")

    doomed.kill()

    (again,) = receive(judge, 1)
    assert (again.message.id, again.returns) == (message.id, 1)
    assert postgres_world.sql("SELECT worker FROM dibs.dibs_sessions") == [(1,)]


def test_the_first_receive_finds_the_job_of_a_worker_that_died_earlier(postgres_world):
    postgres_world.open().send([message := job("a")])
    doomed = RemoteConsumer(postgres_world.url, "", ["a"], limit=1)
    assert len(doomed.receive(1)) == 1
    doomed.kill()
    until(lambda: advisory_locks(postgres_world) == 0)

    (again,) = postgres_world.open().consume(["a"], limit=1).receive(1)

    assert again.message.id == message.id


def test_a_recovery_takes_only_the_jobs_of_the_dead_worker(postgres_world):
    _, second, _ = deliveries = [hold(postgres_world)[1] for _ in range(3)]
    judge = postgres_world.open().consume(["a"], limit=1)
    make_steady(postgres_world)

    postgres_world.sql("UPDATE dibs.dibs_sessions SET lease = '1 ms' WHERE worker = 2")

    assert [each.message.id for each in receive(judge, 1)] == [second.message.id]
    assert postgres_world.sql("SELECT returns FROM dibs.dibs_states ORDER BY returns") == [(0,), (0,), (1,)]
    assert [status(postgres_world, each) for each in deliveries] == ["running"] * 3


def test_a_worker_that_returns_just_before_its_recovery_keeps_its_job(postgres_world, monkeypatch):
    recover, results = recovery.Recovery._recover, []

    def recover_after_a_heartbeat(checker, suspect):
        postgres_world.sql("UPDATE dibs.dibs_sessions SET lease = '1 hour', beat = clock_timestamp()")
        results.append(recover(checker, suspect))
        return results[-1]

    monkeypatch.setattr(recovery.Recovery, "_recover", recover_after_a_heartbeat)
    _, delivery = hold(postgres_world)
    postgres_world.open().consume(["a"], limit=1)
    make_steady(postgres_world)

    end_first_lease(postgres_world)
    until(lambda: results)

    assert status(postgres_world, delivery) == "running"


def test_a_job_that_has_run_for_days_stays_with_its_worker(postgres_world, let_judge):
    holder, delivery = hold(postgres_world)
    postgres_world.sql("UPDATE dibs.dibs_states SET started = started - 3 * 86400000")
    judge = postgres_world.open().consume(["a"], limit=1)
    make_steady(postgres_world)

    let_judge(postgres_world)

    assert judge.receive(1) == []
    holder.settle([(delivery, Done())])
    assert status(postgres_world, delivery) == "done"


def test_heartbeats_go_on_while_the_caller_is_busy(postgres_world, monkeypatch):
    monkeypatch.setattr(lease, "LEASE", 0.3)
    _, delivery = hold(postgres_world)
    ((lease_end,),) = postgres_world.sql("SELECT beat + lease FROM dibs.dibs_sessions")

    until(lambda: postgres_world.sql("SELECT 1 FROM dibs.dibs_sessions WHERE beat > %s", [lease_end]))

    assert status(postgres_world, delivery) == "running"


def test_a_worker_that_was_taken_for_dead_loses_its_job_and_joins_again(postgres_world):
    holder, delivery = hold(postgres_world)
    holder.declare_limits({"api": 3})
    judge = postgres_world.open().consume(["a"], limit=1)
    make_steady(postgres_world)

    end_first_lease(postgres_world)
    (again,) = receive(judge, 1)
    postgres_world.open().send([later := job("a")])

    assert [each.message.id for each in receive(holder, 1)] == [later.id]
    assert list(holder.lost()) == [delivery]
    with pytest.raises(ReceiptLost):
        holder.settle([(delivery, Done(b"1"))])
    assert (holder.lost(), again.returns, status(postgres_world, again)) == ((), 1, "running")
    assert postgres_world.sql("SELECT declared_by, running FROM dibs.dibs_limits") == [(3, 3)]


def test_a_worker_that_freezes_while_it_is_sent_its_jobs_is_disconnected(postgres_world):
    broker = postgres_world.open()
    broker.send([job("a", bytes(1 << 20)) for _ in range(16)])  # more than the sockets can buffer
    with closing((frozen := PostgresWorkerSession(broker._engine._database, ["a"], None)).connection):
        frozen.jobs.claim_next(frozen.connection, "a", frozen.id << CLAIM_BITS, 16)
        frozen.connection._send(frozen.connection._queued)
        until(lambda: postgres_world.sql("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'ClientWrite'"))
        judge = postgres_world.open().consume(["a"], limit=1)

        end_first_lease(postgres_world)

        assert len(receive(judge, 1)) == 1


def test_a_heartbeat_tells_a_busy_worker_that_it_was_taken_for_dead(postgres_world):
    holder, delivery = hold(postgres_world)
    judge = postgres_world.open().consume(["a"], limit=1)
    end_first_lease(postgres_world)
    assert len(receive(judge, 1)) == 1

    holder.show(snapshot("host:1"))

    assert list(holder.lost()) == [delivery]


def test_a_worker_that_has_reconnected_judges_nobody_for_a_lease(postgres_world, let_judge):
    with Proxy(postgres_world.node.port) as its_way, Proxy(postgres_world.node.port) as judges_way:
        holder, delivery = hold(postgres_world, port=its_way.port)
        with closing(holder), closing(reconnected_judge(postgres_world, judges_way)) as judge:
            its_way.refuse()
            its_way.cut()
            end_first_lease(postgres_world)
            until(lambda: advisory_locks(postgres_world) == 1)

            let_judge(postgres_world)

            assert judge.receive(1) == []
            its_way.accept()
            holder.settle([(delivery, Done())])
    assert status(postgres_world, delivery) == "done"


@pytest.mark.parametrize("fault", ["restart", "crash"])
def test_a_restart_of_the_server_moves_no_running_job(postgres_world, let_judge, fault):
    with Proxy(postgres_world.node.port) as proxy:
        holder, delivery = hold(postgres_world, port=proxy.port)
        with closing(holder):
            postgres_world.open().send([job("other")])  # a durable commit, which also flushes the claim
            proxy.refuse()

            getattr(postgres_world.node, fault)()
            judge = postgres_world.open().consume(["a"], limit=1)
            let_judge(postgres_world)

            assert judge.receive(1) == []
            proxy.accept()
            holder.settle([(delivery, Done())])
    assert status(postgres_world, delivery) == "done"


def test_a_worker_cannot_take_over_the_row_of_another_that_has_its_id(postgres_world):
    holder, delivery = hold(postgres_world)

    postgres_world.sql("UPDATE dibs.dibs_workers SET boot = 'as after a failover to a replica that lagged'")
    postgres_world.restart()

    assert holder.receive(1) == []
    assert list(holder.lost()) == [delivery]


def test_behind_a_pooler_a_worker_takes_no_lock_and_lives_by_its_lease(postgres_world, pgbouncer, let_judge, caplog):
    holder, delivery = hold(postgres_world, port=pgbouncer.port)
    assert advisory_locks(postgres_world) == 0
    assert "connected through a pooler" in caplog.text
    judge = postgres_world.open(postgres_world.url_for(port=pgbouncer.port)).consume(["a"], limit=1)
    make_steady(postgres_world)
    let_judge(postgres_world)
    assert judge.receive(1) == []

    end_first_lease(postgres_world)

    assert [each.message.id for each in receive(judge, 1)] == [delivery.message.id]
    holder.close()
    judge.close()


def test_a_freed_key_is_left_only_to_a_worker_whose_status_shows_a_free_slot(postgres_world):
    broker = postgres_world.open()
    idle = replace(snapshot("host:1"), slots=1)
    full = replace(idle, executors=[replace(idle.executors[0], held=1)])
    for queue, shown in {"idle": idle, "full": full, "ending": replace(idle, is_ending=True)}.items():
        broker.consume([queue], limit=1).show(shown)
    broker.consume(["silent"], limit=1)

    with closing(PostgresWorkerSession(broker._engine._database, ["a"], None)) as session:
        assert list(filter(session.has_idle_worker, ["idle", "full", "ending", "silent", "a"])) == ["idle"]
