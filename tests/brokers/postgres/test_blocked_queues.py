"""Each freed key wakes the queues of a list, so the upkeep removes those in which no job waits any more."""

from contextlib import closing

import pytest

from dibs import Dibs, Limit
from dibs.brokers.postgres.consumer import depths
from dibs.brokers.tables.ledger.queue_stats import Begun

LISTED = "SELECT name FROM dibs.dibs_blocked_queues"


@pytest.fixture
def count_depths(postgres_world):
    """A job waits for a key in "a", and 200 empty queues have had one. Return a function that does the upkeep."""
    with closing(Dibs(postgres_world.url)) as app:
        app.task(name="call", queue="a", limit=Limit("api", running=1))(lambda: None).enqueue()
    postgres_world.sql("SELECT dibs.dibs_note_blocked(ARRAY(SELECT 'e' || generate_series(1, 200)) || 'a'::text)")
    with postgres_world.open()._engine.session() as session:
        yield lambda: list(depths.PostgresDepths(session)._count({Begun(0, "a")}))


def test_empty_queues_are_no_longer_woken(postgres_world, count_depths):
    count_depths()

    assert postgres_world.sql(LISTED) == [("a",)]


def test_a_queue_stays_listed_while_another_transaction_parks_a_job(postgres_world, count_depths):
    with closing(postgres_world.connect(autocommit=False)) as parking:
        parking.execute("SELECT dibs.dibs_note_blocked(ARRAY['e1'])")

        count_depths()

        assert ("e1",) in postgres_world.sql(LISTED)
