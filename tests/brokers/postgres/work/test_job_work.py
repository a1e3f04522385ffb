"""What a job costs the server, in pages and index entries."""

from contextlib import closing

import pytest

from dibs.brokers.sql import cancel_requests
from dibs.brokers.sql.job_table import Cutoff
from dibs.brokers.sql.transitions import Transaction
from dibs.brokers.tables import queries
from dibs.ledger.job_info import JobSelection
from dibs.model.headers import TAGS
from dibs.model.message import now_ms
from dibs.model.selection import TagFilter
from dibs.outcome import Dead, Done, Released, RetryIn
from tests.brokers.postgres.clerks import HOUR, messages, new_clerk_fixture, outlast_transactions  # noqa: F401
from tests.support.waiting import until

MANY = 4000
#: With this many jobs, each index has as many levels as with `MANY`.
SOME = 700
TABLES = ["dibs.dibs_calls", "dibs.dibs_states", "dibs.dibs_finished"]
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
    return min(clerk.work(lambda: live_one_life(clerk, **options)) for _ in range(3))  # see outlast_transactions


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


def add_bystanders(clerk, count):
    """Add jobs in each state, which no other step touches."""
    clerk.send(messages(3 * count, keep=10_000 * HOUR))
    clerk.settle(clerk.claim(count), Done())
    clerk.settle(clerk.claim(count), Dead("failed", "e"))
    clerk.claim(count)
    clerk.send(messages(count, priority=0) + messages(count, due=now_ms() + 1000 * DAY_MS))


def cost_of_each_step(clerk, doomed):
    costs = {"life": cost_of_a_life(clerk)}

    def measure(step, action):
        costs[step] = clerk.work(lambda: action(Transaction(clerk.connection, clerk.jobs)))

    clerk.send(messages(7) + messages(queue="other"))
    released, retried, dead, dropped, running = clerk.claim(5)
    (lost,) = doomed.claim()
    measure("lost", lambda _: clerk.settle([running, running], Released()))
    (running,) = clerk.claim()
    measure("release", lambda _: clerk.settle([released], Released()))
    measure("retry", lambda _: clerk.settle([retried], RetryIn(0, retried.message)))
    measure("bury", lambda _: clerk.settle([dead, dropped], Dead("failed", "e", crashes=1)))
    measure("replay", lambda changing: changing.replay("q", [(dead.receipt[0], dead.message.id)]))
    measure("drop", lambda changing: changing.drop([(dropped.receipt[0], dropped.message.id)]))
    measure("cancel waiting", lambda _: clerk.cancel(released.message.id))
    measure("cancel running", lambda _: clerk.cancel(running.message.id))
    measure("find cancels", lambda _: cancel_requests.held_by(clerk.connection, clerk.id))
    measure("recover", lambda _: clerk.recover(doomed))
    measure("hold", lambda changing: changing.hold_for_move([lost.receipt[0]], 1))
    measure("return", lambda changing: changing.return_from_move([lost.receipt[0]]))
    cutoff = Cutoff(2**62, 0)  # each job's time is looked up
    measure(
        "purge", lambda changing: sum(changing.purge("other", state, 10, cutoff) for state in ("ready", "delayed"))
    )
    return costs


@pytest.mark.parametrize("earlier", [0, MANY])
def test_no_step_reads_other_jobs_though_the_statistics_date_from_empty_tables(postgres_world, new_clerk, earlier):
    clerk = new_clerk()
    for table in TABLES:
        postgres_world.sql(f"ALTER TABLE {table} SET (autovacuum_enabled = off)")
    if earlier:
        live_one_life(clerk, earlier)  # the tables keep their pages, so the planner takes them for sparse
    postgres_world.sql(f"VACUUM ANALYZE {', '.join(TABLES)}")
    add_bystanders(clerk, SOME)
    outlast_transactions(postgres_world)

    costs = cost_of_each_step(clerk, new_clerk())

    assert {step: cost for step, cost in costs.items() if cost > SOME / 2} == {}


def test_the_tables_stop_growing_when_jobs_are_pruned(postgres_world, new_clerk):
    clerk = new_clerk()
    sizes = []

    for _ in range(4):
        live_one_life(clerk, 1000)
        until(lambda: not postgres_world.sql(SNAPSHOTS))
        postgres_world.sql(f"VACUUM {', '.join(TABLES)}")
        sizes += postgres_world.sql("SELECT sum(pg_relation_size(name)) FROM unnest(%s::text[]) AS name", [TABLES])[0]

    assert sizes[-1] < 2 * sizes[0]


def test_a_search_by_tag_and_state_grows_linearly_before_the_tables_have_statistics(new_clerk):
    clerk = new_clerk()
    clerk.send(messages(SOME, headers={TAGS: {"shop": "1"}}))
    selection = JobSelection(statuses=frozenset({"ready"}), tags=(TagFilter("shop", "1"),))

    assert queries.jobs(clerk.connection, selection, limit=1).jobs
    assert clerk.work(lambda: queries.jobs(clerk.connection, selection, limit=1)) < 100 * SOME
