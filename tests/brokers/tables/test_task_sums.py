"""The tables of sums and releases on both SQL engines: nothing is counted twice, and their size is bounded."""

from contextlib import closing, contextmanager

import pytest

from dibs.brokers.tables.ledger import queue_stats, releases, task_sums
from dibs.ledger import periods
from dibs.ledger.periods import DAY, HOUR
from dibs.ledger.statistics import MINUTE
from dibs.ledger.task_sums import OTHER
from dibs.ledger.task_tally import TaskTally
from tests.conftest import make_world
from tests.support.sql_tables import ADD_MINUTE

NOW = 20_000 * DAY + 5 * HOUR


@pytest.fixture(params=["memory", "postgres"])
def writing(request):
    with closing(make_world(request.param, request)) as world:
        engine = world.open()._engine

        @contextmanager
        def write():
            with engine.session() as session, session.write():
                yield session.connection

        yield write


def runs(*durations, at=NOW):
    tally = TaskTally()
    for task, duration in durations:
        tally.add(task, at, at + duration, is_failed=False, now=NOW + MINUTE)
    return tally.take()


def run_times(connection, since, **scope):
    window = periods.window(since, None, NOW)
    tasks = task_sums.read(connection, window, None, **scope).get(window.start, {})
    return {task: sums.ran for task, sums in tasks.items()}


def test_sums_are_the_same_before_and_after_each_fold_and_stay_in_their_namespace(writing, monkeypatch):
    monkeypatch.setattr(task_sums, "MOST_FOLDED", 2)
    with writing() as connection:
        for at in (NOW, NOW - 3 * HOUR, NOW, NOW - 9 * DAY):
            task_sums.add(connection, "shop.a", runs(("mail", 5), at=at))
        task_sums.add(connection, "blog.a", runs(("post", 7)))

        for is_behind in (True, True, False, False):
            assert run_times(connection, NOW - HOUR, prefix="shop.") == {"mail": 10}
            assert run_times(connection, 0) == {"mail": 20, "post": 7}
            assert run_times(connection, 0, hidden=["shop.a"]) == {"post": 7}
            assert task_sums.fold(connection, NOW) is is_behind
        assert task_sums.count_new(connection) == 0


def test_a_period_keeps_the_largest_tasks_and_is_deleted_in_time(writing, monkeypatch):
    monkeypatch.setattr(task_sums, "MOST_TASKS", 2)
    with writing() as connection:
        task_sums.merge(connection, "a", runs(("a", 1), ("b", 20), ("c", 30), ("d", 4), (None, 100)), NOW)

        assert run_times(connection, 0) == {"c": 30, "b": 20, OTHER: 105}
        for days, spans in ((2, [MINUTE, HOUR, DAY]), (3, [HOUR, DAY]), (30, [HOUR, DAY]), (31, [])):
            task_sums.fold(connection, NOW + days * DAY)
            assert [span for (span,) in connection.execute("SELECT span FROM dibs_task_sums ORDER BY 1")] == spans


def test_old_minutes_of_queues_become_hours_once(writing):
    with writing() as connection:
        connection.executemany(ADD_MINUTE, [(NOW, 3, 8), (NOW + MINUTE, 4, 6), (NOW + HOUR, 1, None)])
        window = periods.Window(NOW, NOW + DAY)

        for now in (NOW, NOW + 2 * DAY + HOUR, NOW + 3 * DAY, NOW + 30 * DAY):
            queue_stats.forget(connection, now)
            columns = queue_stats.queue_sums(connection, window, HOUR)
            assert [(each.start, each.done, each.ran, each.longest, each.depth) for each in columns] == [
                (NOW, 2, 20, 4, 8),
                (NOW + HOUR, 1, 10, 1, None),
            ]
        assert queue_stats.minutes(connection, 0) == []
        queue_stats.forget(connection, NOW + 31 * DAY)
        assert queue_stats.queue_sums(connection, window, HOUR) == []


def test_fleets_on_different_releases_do_not_take_turns_and_old_releases_are_deleted(writing, monkeypatch):
    monkeypatch.setattr(releases, "MOST", 2)
    starts = [("web", "1"), ("gpu", "1"), ("web", "2"), ("gpu", "1"), ("web", "2"), ("web", "3")]
    with writing() as connection:
        for hour, (queue, name) in enumerate(starts):
            releases.add(connection, queue, name, NOW + hour * HOUR)

        found = releases.read(connection)

    assert [(each.name, (each.at - NOW) // HOUR) for each in found] == [("1", 1), ("2", 2), ("3", 5)]
