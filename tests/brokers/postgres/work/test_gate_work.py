"""What unique and limited jobs cost on PostgreSQL, in round trips and pages."""

# ruff: noqa: F811 -- imported fixtures
from itertools import pairwise
from statistics import median

import pytest

from dibs import Done, Released
from dibs.brokers.sql.gate import merges
from dibs.brokers.sql.schedules import scheduler
from tests.brokers.postgres.clerks import outlast_transactions
from tests.brokers.postgres.costs import TABLES, connection_of, round_trips, session, shop, total  # noqa: F401
from tests.brokers.postgres.gate_races import HOUR, open_shop_fixture, race_fixture  # noqa: F401
from tests.support.waiting import receive

_ENTRIES = "SELECT sum(pg_stat_get_tuples_returned(oid)) FROM pg_class WHERE relnamespace = 'dibs'::regnamespace"
_PAGES = """
SELECT sum(heap_blks_hit + heap_blks_read + idx_blks_hit + idx_blks_read) FROM pg_statio_user_tables
WHERE relname IN ('dibs_states', 'dibs_waiting')
"""


def run(shop, count):
    got = receive(shop.consumer, count)
    assert len(got) == count
    shop.consumer.settle([(each, Done(None)) for each in got])


@pytest.mark.parametrize("calls", [1, 40])
def test_the_round_trips_of_an_enqueue_do_not_grow_with_its_calls(shop, calls):
    def cost(first):
        batch = [task.prepare(first + key // 2) for key in range(calls) for task in (shop.both, shop.skipping)]
        return round_trips(connection_of(shop), lambda: shop.app.enqueue_many(batch))

    shop.plain.enqueue(1)

    costs = [cost(first) for first in range(0, 500, 100)]

    assert sorted(costs)[2] <= 3, costs  # the median leaves out work that is done only once


def test_the_round_trips_of_a_claim_do_not_grow_with_its_keys(shop):
    def cost():
        got = []
        trips = round_trips(shop.consumer._thread._session.connection, lambda: got.extend(shop.consumer.receive(20)))
        assert len(got) == 20
        shop.consumer.settle([(each, Done(None)) for each in got])
        return trips

    shop.app.enqueue_many(shop.limited.prepare(key) for key in range(20) for _ in range(7))
    run(shop, 20)
    run(shop, 20)

    costs = [cost() for _ in range(5)]

    assert min(costs) <= 5, costs  # the consumer's periodic checks use the same connection


def test_no_step_reads_other_jobs_though_the_statistics_date_from_empty_tables(shop, session, postgres_world):
    def fill():
        shop.app.enqueue_many(shop.both.using(delay=HOUR).prepare(-n, n) for n in range(1, 1001))

    def start():
        (delivery,) = shop.consumer.receive(1)
        shop.consumer.settle([(delivery, Released())])

    fill()
    shop.app.control.purge("default", "delayed")
    postgres_world.sql(f"VACUUM (ANALYZE, TRUNCATE false) {', '.join(TABLES)}")  # the pages stay
    fill()
    outlast_transactions(postgres_world)
    job = shop.skipping.enqueue(1)
    shop.skipping.using(id="call").enqueue(1)
    start()
    costs = {}
    steps = {
        "enqueue": lambda: shop.both.enqueue(1, 1),
        "merge": lambda: shop.skipping.using(priority=9, queue="other").enqueue(1),
        "claim": start,
        "resolve": lambda: merges.resolve(session.connection, ["call"]),
        "tick": lambda: session.connection.execute(scheduler.QUEUE_OF, (job.id,)).fetchall(),
        "blockers": lambda: shop.app.broker.gate.blockers(job.id),
        "report": shop.app.broker.gate.report,
    }
    for name, step in steps.items():
        before = total(postgres_world, _ENTRIES, session.connection, connection_of(shop))
        step()
        costs[name] = total(postgres_world, _ENTRIES, session.connection, connection_of(shop)) - before

    assert costs.pop("report") < 5000
    assert {name: cost for name, cost in costs.items() if cost > 500} == {}


def test_an_old_snapshot_does_not_slow_limited_jobs(shop, session, postgres_world):
    shop.consumer.declare_limits({"api": 250})
    task = shop.limited.using(expires=HOUR)

    def pass_jobs():
        """Leave dead rows among the jobs that are not due, in the line of due jobs, and in the line of a key."""
        shop.app.enqueue_many(task.using(delay=0.001 * (n % 2)).prepare("key") for n in range(1000))
        for _ in range(4):
            got = receive(shop.consumer, 250, limit=1000) + shop.consumer.receive(1)
            shop.consumer.settle([(each, Done(None)) for each in got])

    def pages_of_a_job():
        shop.app.enqueue_many(task.prepare("key") for _ in range(8))
        totals = []
        for _ in range(8):
            run(shop, 1)
            totals.append(total(postgres_world, _PAGES, session.connection, connection_of(shop)))
        return median(after - before for before, after in pairwise(totals))  # see outlast_transactions

    with postgres_world.connect() as old:
        old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        pass_jobs()
        early = pages_of_a_job()
        for _ in range(2):
            pass_jobs()
        late = pages_of_a_job()

    assert late < 1.3 * early
