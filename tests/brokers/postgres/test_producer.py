"""A producer has one connection, and survives a fork, an idle timeout, a restart, a failover and a lost answer."""

import math
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from dibs import Dibs
from dibs.brokers.postgres import database, producer, shared_session
from dibs.brokers.postgres.errors import ConnectionLost
from dibs.brokers.postgres.libpq.connection import PostgresConnection
from dibs.errors import AccessRefused, BrokerBusy, HandoverUncertain, JobExists
from tests.support.proxy import Proxy
from tests.support.waiting import TIMEOUT, job, receive, until

FORKING = """
import os, sys, dibs
app = dibs.Dibs(sys.argv[1])
@app.task(name="t")
def task(): ...
task.enqueue()
for _ in range(2):
    if not (child := os.fork()):
        task.enqueue()
        app.close()
        sys.exit()
    assert os.waitpid(child, 0)[1] == 0
task.enqueue()
"""
GREENLETS = """
from gevent import monkey; monkey.patch_all()
import sys, gevent, psycopg, dibs
from dibs.brokers.postgres import producer
producer._LOCK_TIMEOUT = 60
app = dibs.Dibs(sys.argv[1])
@app.task(name="t")
def task(): ...
task.enqueue()
with psycopg.connect(sys.argv[1]) as other:
    other.execute("LOCK TABLE dibs.dibs_calls")
    sending = [gevent.spawn(task.enqueue) for _ in range(20)]
    while not other.execute("SELECT 1 FROM pg_locks WHERE NOT granted").fetchone():
        gevent.sleep(0.01)
gevent.joinall(sending, raise_error=True)
gevent.joinall([gevent.spawn(lambda: [task.enqueue() for _ in range(10)]) for _ in range(20)], raise_error=True)
with app.broker._engine.session() as session:
    assert session.connection.round_trips < 60, "greenlets that keep sending must share round trips"
"""


@pytest.fixture(autouse=True)
def no_trials(monkeypatch):
    monkeypatch.setattr(shared_session, "_TRUST", math.inf)


@pytest.fixture
def proxy(postgres_server):
    with Proxy(postgres_server.port) as started:
        yield started


@pytest.fixture
def broker(postgres_world, proxy):
    """A producer behind the proxy, which has stored one job."""
    opened = postgres_world.open(postgres_world.url_for(port=proxy.port))
    opened.send([job("mail", id="first")])
    return opened


def stored(world):
    return [job_id for (job_id,) in world.sql("SELECT id FROM dibs.dibs_jobs ORDER BY seq")]


def lose_the_answer(broker, proxy, *messages, before_the_cut=lambda: None):
    with ThreadPoolExecutor(1) as pool, proxy.silence("to the client"):
        sending = pool.submit(broker.send, messages)
        until(lambda: proxy.held["to the client"] > 0)
        before_the_cut()
        proxy.cut()
    return sending


def test_a_send_takes_one_round_trip(broker, proxy):
    before = proxy.round_trips

    broker.send([job("new"), job("mail", delay=5)])

    assert (proxy.round_trips - before, proxy.accepted) == (1, 1)


def test_threads_share_a_round_trip_and_a_taken_id_refuses_only_its_own_call(postgres_world, broker, proxy):
    before = proxy.round_trips
    line = broker._engine._producer._plain.get()

    with ThreadPoolExecutor(4) as pool, broker._engine.session():
        sends = [pool.submit(broker.send, [job("mail", id=name)]) for name in ("a", "first", "b", "c")]
        until(lambda: len(line.waiting) == 4)

    assert [type(send.exception()) for send in sends] == [type(None), JobExists, type(None), type(None)]
    assert sorted(stored(postgres_world)) == ["a", "b", "c", "first"]
    assert (proxy.round_trips - before, proxy.accepted) == (1, 1)


def test_a_send_inside_an_interrupted_call_does_not_join_its_transaction(postgres_world, broker):
    with broker._engine.snapshot() as connection:
        connection.execute("SELECT 1").fetchall()

        broker.send([job("mail", id="from a signal handler")])

        assert stored(postgres_world) == ["first", "from a signal handler"]


@pytest.mark.parametrize(
    ("script", "jobs", "connections"), [(FORKING, 4, 3), (GREENLETS, 221, 2)], ids=["fork", "gevent"]
)
def test_a_program_keeps_its_connection(postgres_world, proxy, script, jobs, connections):
    url = postgres_world.url_for(port=proxy.port)

    subprocess.run([sys.executable, "-c", script, url], check=True, timeout=4 * TIMEOUT)

    assert (len(stored(postgres_world)), proxy.accepted) == (jobs, connections)


def test_a_connection_that_the_server_ended_while_idle_is_replaced(postgres_world, broker, proxy):
    with broker._engine.session() as session, session.read():
        session.connection.execute("SET idle_session_timeout = 1")
    until(lambda: not proxy.connections)

    assert broker.queues()[0].ready == 1


def test_a_connection_that_the_network_dropped_silently_is_replaced(postgres_world, broker, proxy, monkeypatch):
    monkeypatch.setattr(shared_session, "_TRUST", 0)
    monkeypatch.setattr(shared_session, "_CHECK_TIMEOUT", 0.05)

    with ThreadPoolExecutor(1) as pool, proxy.silence():
        sending = pool.submit(broker.send, [job("mail", id="second")])
        until(lambda: proxy.accepted == 2)

    assert sending.result() is None
    assert stored(postgres_world) == ["first", "second"]


def test_a_send_waits_for_a_restart(postgres_world, broker, proxy):
    postgres_world.node.stop()

    with ThreadPoolExecutor(1) as pool:
        sending = pool.submit(broker.send, [job("mail", id="second")])
        until(lambda: proxy.accepted > 2)
        postgres_world.node.start()

    assert sending.result() is None
    assert stored(postgres_world) == ["first", "second"]


def test_a_send_leaves_a_server_that_became_read_only(postgres_world):
    node = postgres_world.node
    with node.standby() as standby:
        broker = postgres_world.open(postgres_world.url_for(port=f"{node.port},127.0.0.1:{standby.port}"))
        broker.send([job("mail", id="first")])
        standby.promote()

        with node.configured(default_transaction_read_only="on"):
            broker.send([job("mail", id="second")])

        found = standby.sql("SELECT id FROM dibs.dibs_jobs ORDER BY seq", database=postgres_world.database)
        assert found == [("first",), ("second",)]


def test_a_job_whose_answer_was_lost_is_stored_once(postgres_world, broker, proxy):
    sending = lose_the_answer(broker, proxy, job("mail", id="second"))

    assert sending.result() is None
    assert stored(postgres_world) == ["first", "second"]


def test_a_batch_whose_answer_was_lost_is_stored_once(postgres_world, broker, proxy):
    names = [f"{number:03}" for number in range(100)]

    sending = lose_the_answer(broker, proxy, *(job("mail", id=name) for name in names))

    assert sending.result() is None
    assert stored(postgres_world) == ["first", *names]


def test_a_lost_answer_does_not_hide_that_another_job_has_the_id(broker, proxy):
    sending = lose_the_answer(broker, proxy, job("mail", id="first", enqueued=1))

    assert isinstance(sending.exception(), JobExists)


def test_a_lost_answer_is_uncertain_if_the_server_cannot_be_asked_again(postgres_world, broker, proxy):
    def lock_out():
        postgres_world.sql(f"REVOKE CONNECT ON DATABASE {postgres_world.database} FROM app, PUBLIC")

    error = lose_the_answer(broker, proxy, job("mail", id="second"), before_the_cut=lock_out).exception()

    assert isinstance(error, HandoverUncertain)
    assert isinstance(error.__cause__, AccessRefused)
    assert error.ids == ("second",)


def test_a_send_that_loses_a_deadlock_tries_again(postgres_world, monkeypatch):
    monkeypatch.setattr(producer, "_LOCK_TIMEOUT", 60)  # a send that gives up frees "a" before the deadlock
    broker = postgres_world.open(handover_timeout=TIMEOUT)
    broker.send([job("mail", id="first")])
    insert = "INSERT INTO dibs.dibs_calls (id, body) VALUES (%s, '')"
    waiting = "SELECT 1 FROM pg_locks WHERE NOT granted"

    with (
        ThreadPoolExecutor(2) as pool,
        postgres_world.connect(autocommit=False) as rival,
        postgres_world.connect(autocommit=False) as brake,
    ):
        rival.execute("SET deadlock_timeout = '1h'")
        rival.execute(insert, ["c"])
        brake.execute(insert, ["b"])
        sending = pool.submit(broker.send, [job("mail", id=each) for each in "abc"])
        until(lambda: postgres_world.sql(waiting))
        inserting = pool.submit(rival.execute, insert, ["a"])
        until(lambda: len(postgres_world.sql(waiting)) == 2)
        brake.rollback()
        inserting.result(TIMEOUT)
        rival.rollback()

    assert (sending.exception(), stored(postgres_world)) == (None, ["first", "a", "b", "c"])


def test_a_commit_may_wait_for_other_commits_until_the_handover_timeout(postgres_world, broker):
    postgres_world.sql("""
        CREATE TABLE seen (lock_timeout text);
        CREATE FUNCTION see() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER
            AS $$ BEGIN INSERT INTO seen VALUES (current_setting('lock_timeout')); RETURN NULL; END $$;
        CREATE CONSTRAINT TRIGGER at_commit AFTER INSERT ON dibs.dibs_calls INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION see()""")

    postgres_world.open(handover_timeout=42).send([job("mail")])

    assert postgres_world.sql("SELECT * FROM seen") == [("42s",)]


def test_a_unique_call_may_wait_for_its_key_as_long_as_a_slow_commit_takes(postgres_world, broker):
    postgres_world.sql("""
        CREATE FUNCTION slow_rival() RETURNS trigger LANGUAGE plpgsql
            AS $$ BEGIN ASSERT current_setting('lock_timeout')::interval > '0.5s'; RETURN NULL; END $$;
        CREATE TRIGGER slow_rival BEFORE INSERT ON dibs.dibs_calls EXECUTE FUNCTION slow_rival()""")

    with closing(Dibs(postgres_world.url)) as app:
        queued = app.task(name="t", unique=True)(lambda: None).enqueue()

    assert stored(postgres_world) == ["first", queued.id]


def test_a_locked_table_is_certain_to_have_stored_nothing(postgres_world, broker, monkeypatch):
    monkeypatch.setattr(database, "_GRACE", TIMEOUT)
    impatient = postgres_world.open(f"{postgres_world.url}?connect_timeout=60", handover_timeout=0.05)

    with postgres_world.connect(autocommit=False) as other:
        other.execute("LOCK TABLE dibs.dibs_calls")
        with pytest.raises(BrokerBusy, match="lock timeout"):
            impatient.send([job("mail")])

    assert stored(postgres_world) == ["first"]


@pytest.mark.parametrize("hours", [-5, 5])
def test_a_delay_counts_on_the_servers_clock(postgres_world, monkeypatch, hours):
    with monkeypatch.context() as wrong_clock:
        wrong_clock.setattr(time, "time", lambda real=time.time: real() + hours * 3600)
        wrong_clock.setattr(time, "time_ns", lambda real=time.time_ns: real() + hours * 3600 * 10**9)
        producer = postgres_world.open()
        producer.send([job("mail", id="later", delay=3600), job("mail", id="now", delay=-600)])
        producer.close()

    broker = postgres_world.open()
    (delivery,) = receive(broker.consume(["mail"], limit=2), 1, limit=2)

    assert delivery.message.id == "now"
    assert broker.queues()[0].delayed == 1


def test_a_queue_is_created_after_a_refused_call(broker):
    with pytest.raises(JobExists):
        broker.send([job("new", id="first")])

    broker.send([job("new")])

    assert [queue.name for queue in broker.queues()] == ["mail", "new"]


def test_a_unique_job_whose_answer_was_lost_is_stored_once(postgres_world, proxy, monkeypatch):
    app = Dibs(postgres_world.url_for(port=proxy.port))

    @app.task(name="t", unique=True)
    def task(number): ...

    commit = PostgresConnection._exchange

    def commit_and_cut(connection, queued, *, is_committing=False):
        commit(connection, queued, is_committing=is_committing)
        if is_committing:
            monkeypatch.undo()
            connection.close()
            raise ConnectionLost("cut", is_uncertain=True)

    with closing(app):
        first = task.enqueue(1)
        monkeypatch.setattr(PostgresConnection, "_exchange", commit_and_cut)
        second = task.enqueue(2)
        monkeypatch.setattr(PostgresConnection, "_exchange", commit_and_cut)
        merged = task.enqueue(1)

    assert stored(postgres_world) == [first.id, second.id]
    assert (merged.id, proxy.accepted) == (first.id, 3)
