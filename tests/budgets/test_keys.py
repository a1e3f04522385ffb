"""What a job with keys costs a worker on PostgreSQL, in round trips and rows."""

import pytest

from dibs import Limit
from dibs.brokers.postgres.libpq.connection import PostgresConnection
from tests.brokers.postgres.consumers import long_lease_fixture, no_upkeep_fixture  # noqa: F401
from tests.brokers.postgres.gate_races import open_shop_fixture, race_fixture  # noqa: F401
from tests.support.waiting import until

pytestmark = pytest.mark.usefixtures("no_upkeep")


@pytest.mark.parametrize(
    ("options", "round_trips"),
    [
        ({"unique": "key"}, 5),
        ({"fair": "key"}, 5),
        ({"limit": Limit("one", running=1)}, 5),
        ({"limit": Limit("paced", rate=100)}, 5),
        ({"limit": Limit("paced", rate=100).by("key")}, 6),
        ({"limit": Limit("ordered", ordered=True).by("key")}, 9),
    ],
    ids=["unique", "fair", "running", "rate", "rates", "ordered"],
)
def test_round_trips_of_a_start_and_its_end(open_shop, postgres_world, options, round_trips):
    shop = open_shop()
    call, connection = shop.task("call", **options), shop.consumer._thread._session.connection
    jobs = shop.app.enqueue_many(call.prepare(key) for key in range(9))
    closed = "SELECT 1 FROM dibs.dibs_rates WHERE idle_at > extract(epoch FROM now()) * 1000"
    costs = []

    for job in jobs:
        until(lambda: not postgres_world.sql(closed))
        before = connection.round_trips
        shop.start(job)
        shop.end(job)
        costs.append(connection.round_trips - before)

    assert sorted(costs)[4] == round_trips, costs


def test_a_claim_does_not_read_the_limits_of_each_worker(open_shop, monkeypatch):
    shop, load, loaded = open_shop(), PostgresConnection.load, []
    for _ in range(5):
        shop.consume("other", declared_by_all=7)
    monkeypatch.setattr(PostgresConnection, "load", lambda *given: loaded.append(load(*given)) or loaded[-1])

    for key in range(3):
        shop.start(shop.unique.enqueue(key))

    assert str(loaded).count("declared_by_all") == 1
