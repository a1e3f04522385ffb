"""What a job costs the server, in pages and index entries."""

from contextlib import closing

import pytest

from dibs.model.message import now_ms
from dibs.outcome import Done
from tests.brokers.postgres.clerks import HOUR, messages, new_clerk_fixture  # noqa: F401
from tests.support.waiting import until

MANY = 4000
#: With this many jobs, each index has as many levels as with `MANY`.
SOME = 700
DAY_MS = 24 * HOUR * 1000
SNAPSHOTS = """
SELECT 1 FROM pg_stat_activity WHERE coalesce(backend_xmin, backend_xid) IS NOT NULL AND pid <> pg_backend_pid()
"""


def live_one_life(clerk, count=1, *, is_delayed=False):
    """Enqueue, run and prune jobs. Time passes by a change of the skew."""
    clerk.send(messages(count, due=now_ms() + HOUR * 1000 if is_delayed else None))
    clerk.clock.skew += DAY_MS
    assert clerk.jobs.peek(clerk.connection, '["q"]')
    held = clerk.claim(count)
    assert (len(held), clerk.settle(held, Done())) == (count, [])
    clerk.clock.skew += DAY_MS
    assert (clerk.prune(count), clerk.prune(1)) == (count, 0)


def cost_of_a_life(clerk, **options):
    for _ in range(2):  # the bookmark passes the earlier jobs
        live_one_life(clerk, **options)
    return clerk.work(lambda: live_one_life(clerk, **options))


@pytest.mark.parametrize("is_delayed", [False, True])
def test_an_old_snapshot_does_not_make_jobs_more_expensive(postgres_world, new_clerk, is_delayed):
    clerk = new_clerk()
    with closing(postgres_world.connect()) as reader:
        reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        reader.execute("SELECT pg_current_xact_id()")
        live_one_life(clerk, SOME, is_delayed=is_delayed)
        fresh = cost_of_a_life(clerk, is_delayed=is_delayed)

        live_one_life(clerk, MANY, is_delayed=is_delayed)

        assert cost_of_a_life(clerk, is_delayed=is_delayed) < 1.5 * fresh


def test_waiting_and_finished_jobs_cost_others_nothing_though_the_statistics_are_stale(postgres_world, new_clerk):
    clerk = new_clerk()
    live_one_life(clerk, SOME)
    postgres_world.sql("VACUUM ANALYZE dibs.dibs_calls, dibs.dibs_states, dibs.dibs_finished")
    fresh = cost_of_a_life(clerk)

    clerk.send(messages(MANY, keep=1000 * HOUR))
    clerk.settle(clerk.claim(MANY // 2), Done())
    clerk.claim(MANY // 2)
    clerk.send(messages(MANY // 2, priority=0) + messages(MANY // 2, due=now_ms() + 100 * DAY_MS))

    assert cost_of_a_life(clerk) < 1.5 * fresh


def test_the_tables_stop_growing_when_jobs_are_pruned(postgres_world, new_clerk):
    clerk = new_clerk()
    tables = ["dibs.dibs_calls", "dibs.dibs_states", "dibs.dibs_finished"]
    sizes = []

    for _ in range(4):
        live_one_life(clerk, 1000)
        until(lambda: not postgres_world.sql(SNAPSHOTS))
        postgres_world.sql(f"VACUUM {', '.join(tables)}")
        sizes += postgres_world.sql("SELECT sum(pg_relation_size(name)) FROM unnest(%s::text[]) AS name", [tables])[0]

    assert sizes[-1] < 2 * sizes[0]
