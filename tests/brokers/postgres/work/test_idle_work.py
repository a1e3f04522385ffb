"""The pages that an idle worker's pulse reads do not follow the past jobs or the other workers."""

import json
from contextlib import closing

import pytest

from dibs.brokers.postgres.consumer.worker_session import PULSE, PostgresWorkerSession

PAST_JOBS = """
INSERT INTO dibs.dibs_states (seq, queue, priority, lane, keep, state, due)
SELECT number, 'q0', 0, 0, 0, number % 2, 1 FROM generate_series(1, 40000) AS number;
DELETE FROM dibs.dibs_states
"""
OTHER_WORKERS = """
WITH added AS (
    INSERT INTO dibs.dibs_workers (slot, pid, started, host, boot, liveness, queues)
    SELECT 0, 1, 1, 'h', 'b', '', '["q0"]' FROM generate_series(1, %s) RETURNING id)
INSERT INTO dibs.dibs_sessions (worker, beat, steady, lease, boot, lock)
SELECT id, now(), now() - interval '2 hours', interval '1 hour', pg_postmaster_start_time(), 7 FROM added
"""


@pytest.fixture
def pages(postgres_world):
    """Return a function that gives the pages of a pulse that finds nothing, for a worker of so many queues."""
    database = postgres_world.open()._engine._database

    def count(queues=1):
        with closing(PostgresWorkerSession(database, [f"q{number}" for number in range(queues)], None)) as session:
            connection = session.connection
            (seen,) = connection.execute("SELECT CAST(pg_current_snapshot() AS text)").fetchone()
            values = session.id, seen, 0, 0, 0, "", 2, None, True
            assert json.loads(connection.execute(PULSE, values).fetchone()[0])[1:3] == [False, False]
            (((plan,),),) = connection.execute(f"EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) {PULSE}", values).fetchall()
        return plan["Plan"]["Shared Hit Blocks"] + plan["Plan"]["Shared Read Blocks"]

    postgres_world.open().queues()
    return count


def test_past_jobs_that_an_old_snapshot_keeps_add_only_a_level_of_the_indexes(postgres_world, pages):
    with postgres_world.connect() as old:
        old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        postgres_world.sql(PAST_JOBS)

        assert pages() < 80


def test_an_empty_queue_adds_a_few_pages(pages):
    assert pages(200) < 200 * 8


def test_a_large_fleet_adds_only_a_level_of_the_indexes(postgres_world, pages):
    with postgres_world.connect() as holder:
        holder.execute("SELECT pg_advisory_lock(7)")
        postgres_world.sql(OTHER_WORKERS, [20])
        among_few = pages()
        postgres_world.sql(OTHER_WORKERS, [1000])

        assert pages() < 2 * among_few
