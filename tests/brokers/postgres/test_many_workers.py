"""An idle worker's work does not grow with the number of workers, and every worker is still watched."""

from contextlib import ExitStack, closing

import pytest

from dibs.brokers.postgres.consumer import recovery
from dibs.brokers.postgres.consumer.worker_session import PostgresWorkerSession
from dibs.brokers.sql.schedules.scheduler import SqlScheduler
from dibs.schedules.registrations import Registration
from tests.brokers.postgres.consumers import (
    advisory_locks,
    long_lease_fixture,  # noqa: F401
    make_steady,
)
from tests.support.waiting import until

pytestmark = pytest.mark.usefixtures("long_lease")

ROWS_READ = """
SELECT sum(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class
WHERE relname IN ('dibs_workers', 'dibs_workers_pkey', 'dibs_sessions', 'dibs_sessions_pkey')
"""


@pytest.fixture
def join(postgres_world):
    """Return a function that adds workers. They have no thread, so they act only when the test says so."""
    database = postgres_world.open()._engine._database
    with ExitStack() as stack:

        def join(count):
            sessions = [PostgresWorkerSession(database, ["a"], None) for _ in range(count)]
            for session in sessions:
                stack.enter_context(closing(session.connection))
            postgres_world.sql("UPDATE dibs.dibs_workers SET liveness = ''")  # as if no login had been slow
            return sessions

        yield join


def cost(session, act):
    """Return the statements that a worker sends, and the rows about workers that the server reads for them."""
    connection = session.connection
    act()  # marks the dead entries of indexes
    with connection.transaction():
        (rows,) = connection.execute_verbatim(ROWS_READ).fetchone()
        statements = connection.statements
        act()
        statements = connection.statements - statements
        return statements, connection.execute_verbatim(ROWS_READ).fetchone()[0] - rows


def kill(world, sessions):
    left = advisory_locks(world) - len(sessions)
    for session in sessions:
        session.connection.close()
    until(lambda: advisory_locks(world) == left)


def left_after_two_looks(world, judges):
    for judge in judges * 2:
        judge.recovery.check()
    return [worker for (worker,) in world.sql("SELECT id FROM dibs.dibs_workers ORDER BY id")]


@pytest.mark.parametrize("kind", ["new", "steady", "pooled"])
def test_a_check_for_dead_workers_costs_the_same_among_4_and_16(postgres_world, join, kind):
    sessions, costs = [], []

    for more in (4, 12):
        sessions += join(more)
        if kind == "steady":
            make_steady(postgres_world)
        if kind == "pooled":
            postgres_world.sql("UPDATE dibs.dibs_sessions SET lock = NULL")
        looks = [cost(each, each.recovery.check) for each in sessions]
        costs.append([sum(column) / len(sessions) for column in zip(*looks, strict=True)])

    (few_statements, few_rows), (statements, rows) = costs
    assert statements == few_statements == 1
    assert 0 < rows <= few_rows * 1.5


def test_an_idle_scheduler_among_many_workers_rarely_reads_them(postgres_world, join):
    sessions = join(40)
    schedulers = [SqlScheduler(each, Registration(started=0, queues=("a",)), prefix="") for each in sessions]
    for scheduler in schedulers:
        scheduler.poll()
    postgres_world.sql(
        "INSERT INTO dibs.dibs_schedules (namespace, schedule, declared, record) VALUES ('', 's', 0, '')"
    )

    _, rows = cost(sessions[-1], lambda: [schedulers[-1].poll() for _ in range(20)])

    assert 0 < rows <= 20 * 10


@pytest.mark.parametrize("survivor", [0, 3, 7])
def test_the_only_survivor_recovers_all_others_in_two_checks(postgres_world, join, survivor):
    sessions = join(8)
    judge = sessions.pop(survivor)

    kill(postgres_world, sessions)

    assert left_after_two_looks(postgres_world, [judge]) == [judge.id]


def test_one_frozen_watcher_does_not_delay_a_recovery(postgres_world, join):
    first, second, _frozen, doomed, last = join(5)

    kill(postgres_world, [doomed])

    assert doomed.id not in left_after_two_looks(postgres_world, [first, second, last])


@pytest.mark.parametrize(
    "weakness",
    ["beat = beat - lease / 4", "steady = now()", "lock = NULL", "boot = NULL"],
    ids=["late", "reconnected", "pooled", "absent"],
)
def test_a_worker_checks_beyond_watchers_that_it_cannot_rely_on(postgres_world, join, weakness):
    judge, *_, doomed = join(6)
    make_steady(postgres_world)
    postgres_world.sql(f"UPDATE dibs.dibs_sessions SET {weakness} WHERE worker BETWEEN 2 AND 5")

    kill(postgres_world, [doomed])

    assert left_after_two_looks(postgres_world, [judge]) == [1, 2, 3, 4, 5]


def test_a_new_worker_checks_all_others_once(postgres_world, join, monkeypatch):
    monkeypatch.setattr(recovery, "_CHECK_EVERY", 0.0)
    doomed = join(7)[3]
    kill(postgres_world, [doomed])

    join(1)

    assert doomed.id not in left_after_two_looks(postgres_world, [])
