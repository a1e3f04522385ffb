"""What rates, turns and order cost on PostgreSQL, in round trips and rows."""

# ruff: noqa: F811 -- imported fixtures

import pytest

from dibs import Done, Limit, Unique
from dibs.brokers.sql.gate.ordering import OrderCheck
from tests.brokers.postgres.clerks import outlast_transactions
from tests.brokers.postgres.costs import connection_of, round_trips, session, shop, total  # noqa: F401
from tests.brokers.postgres.gate_races import HOUR, open_shop_fixture, race_fixture  # noqa: F401
from tests.support.waiting import receive

OPTIONS = {
    "rate": {"limit": Limit("web", rate=1, per=HOUR).by("key")},
    "several": {"limit": (Limit("all", running=99), Limit("web", rate=1, per=HOUR).by("key"))},
    "order": {"limit": Limit("books", ordered=True).by("key")},
    "fair": {"fair": "key"},
    "debounce": {"unique": Unique(by="key", debounce=0.001), "fair": "key"},
}
_TABLES = [f"dibs.dibs_{name}" for name in ("calls", "states", "waiting", "rates", "timers", "order", "turns")]
_ENTRIES = "SELECT sum(pg_stat_get_tuples_returned(oid)) FROM pg_class WHERE relnamespace = 'dibs'::regnamespace"


@pytest.mark.parametrize("option", OPTIONS)
def test_round_trips_do_not_grow_with_the_keys(shop, session, option):
    task, got = shop.task("task", **OPTIONS[option]), []
    calls = [task.prepare(key) for key in range(40) for _ in range(2)]
    shop.plain.using(delay=HOUR).enqueue(1)

    enqueue = round_trips(connection_of(shop), lambda: shop.app.enqueue_many(calls))
    shop.until(lambda: shop.app.broker.queues(["default"])[0].delayed == 1)
    claim = round_trips(session.connection, lambda: got.extend(shop.consumer.receive(40)))
    settle = round_trips(session.connection, lambda: shop.consumer.settle([(each, Done(None)) for each in got]))

    assert len(got) == 40
    assert max(enqueue, claim, settle) <= 16


def test_no_step_reads_other_keys_though_the_statistics_date_from_empty_tables(
    shop, session, postgres_world, monkeypatch
):
    monkeypatch.setattr(OrderCheck, "check", lambda *_: False)  # it reads 200 keys each second
    for table in _TABLES:
        postgres_world.sql(f"ALTER TABLE {table} SET (autovacuum_enabled = off)")
    rated = shop.task("rated", **OPTIONS["rate"], fair="key")
    ordered = shop.task("ordered", **OPTIONS["order"])

    def fill(keys):
        """Give each key a rate state, a timer, and a job behind another."""
        calls = (rated, rated, ordered.using(delay=HOUR), ordered)
        shop.app.enqueue_many(task.prepare(key) for key in keys for task in calls)
        got = receive(shop.consumer, len(keys), limit=1000)
        shop.consumer.settle([(each, Done(None)) for each in got])
        assert shop.consumer.receive(1000) + shop.consumer.receive(1) + shop.consumer.receive(1) == []

    fill(range(200))
    for name in ("calls", "states", "waiting", "rates", "timers", "order"):
        postgres_world.sql(f"DELETE FROM dibs.dibs_{name}")
    postgres_world.sql(f"VACUUM (ANALYZE, TRUNCATE false) {', '.join(_TABLES)}")  # the pages stay
    fill(range(300))
    outlast_transactions(postgres_world)
    fill([-2])
    before = total(postgres_world, _ENTRIES, session.connection, connection_of(shop))

    fill([-1])

    assert total(postgres_world, _ENTRIES, session.connection, connection_of(shop)) - before < 300
