"""What unique and limited jobs cost on PostgreSQL, in round trips and pages."""

import math

import pytest

from dibs import Done
from dibs.brokers.postgres.worker_session import PostgresWorkerSession
from dibs.brokers.sql import pruner
from dibs.brokers.sql.consumer import SqlConsumer
from tests.brokers.postgres.gate_races import HOUR, open_shop_fixture, race_fixture  # noqa: F401
from tests.support.waiting import receive, until

_PAGES = """
SELECT sum(heap_blks_hit + heap_blks_read + idx_blks_hit + idx_blks_read) FROM pg_statio_user_tables
WHERE relname IN ('dibs_states', 'dibs_waiting')
"""


@pytest.fixture
def shop(open_shop, monkeypatch):
    monkeypatch.setattr(pruner, "_EVERY", math.inf)
    return open_shop()


def run(shop, count):
    got = receive(shop.consumer, count)
    assert len(got) == count
    shop.consumer.settle([(each, Done(None)) for each in got])


def round_trips(connection, action):
    before = connection.round_trips
    action()
    return connection.round_trips - before


@pytest.mark.parametrize("calls", [1, 40])
def test_the_round_trips_of_an_enqueue_do_not_grow_with_its_calls(shop, calls):
    batch = [task.prepare(key // 2) for key in range(calls) for task in (shop.both, shop.skipping)]
    shop.plain.enqueue(1)
    with shop.app.broker._engine.session() as session:
        connection = session.connection

    assert round_trips(connection, lambda: shop.app.enqueue_many(batch)) <= 3


def test_the_round_trips_of_a_claim_do_not_grow_with_its_keys(shop):
    shop.app.enqueue_many(shop.limited.prepare(key) for key in range(20) for _ in range(3))
    run(shop, 20)
    run(shop, 20)
    got = []

    cost = round_trips(shop.consumer._thread._session.connection, lambda: got.extend(shop.consumer.receive(20)))

    assert len(got) == 20
    assert cost <= 5


def test_an_old_snapshot_does_not_slow_limited_jobs(shop, postgres_world):
    database = shop.app.broker._engine._database
    session = PostgresWorkerSession(database, ["default"], None)
    shop.stop(shop.consumer)
    shop.consumer = SqlConsumer(session, ["default"], prefix="")
    shop.consumers.append(shop.consumer)
    shop.consumer.declare_limits({"api": 250})
    task = shop.limited.using(expires=HOUR)

    def pass_jobs():
        """Leave dead rows among the jobs that are not due, in the line of due jobs, and in the line of a key."""
        shop.app.enqueue_many(task.using(delay=0.001 * (n % 2)).prepare("key") for n in range(1000))
        for _ in range(4):
            got = receive(shop.consumer, 250, limit=1000) + shop.consumer.receive(1)
            shop.consumer.settle([(each, Done(None)) for each in got])

    def pages_so_far():
        for statement in ("SELECT pg_stat_force_next_flush()", "SELECT 1"):
            session.connection.execute(statement).fetchall()
        return int(postgres_world.sql(_PAGES)[0][0])

    def pages_of_a_job():
        shop.app.enqueue_many(task.prepare("key") for _ in range(8))
        shop.app.broker._engine._shared.close()  # its backend reports its pages as it ends
        until(lambda: len(postgres_world.backends()) == 1)
        run(shop, 1)
        before = pages_so_far()
        for _ in range(7):
            run(shop, 1)
        return (pages_so_far() - before) / 7

    for table in ("dibs_states", "dibs_waiting"):
        postgres_world.sql(f"ALTER TABLE dibs.{table} SET (autovacuum_enabled = off)")
    with postgres_world.connect() as old:
        old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        pass_jobs()
        early = pages_of_a_job()
        for _ in range(2):
            pass_jobs()
        late = pages_of_a_job()

    assert late < 1.3 * early
