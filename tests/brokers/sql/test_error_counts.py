"""The storage of groups of errors on the SQL brokers: its bounds, its namespaces, and letters that it lacks."""

from contextlib import closing

import pytest

from dibs.brokers.tables.ledger import error_counts
from dibs.ledger.periods import DAY, HOUR
from dibs.model.message import now_ms
from dibs.model.selection import Selection
from tests.conftest import make_world
from tests.support.errors import die, listed, report, retry
from tests.support.sql_tables import count_rows, write
from tests.support.waiting import until


@pytest.fixture(params=["memory", "postgres"])
def broker(request):
    with closing(make_world(request.param, request)) as world:
        yield world.open()


def test_different_messages_add_no_rows_and_old_counts_are_deleted(broker):
    now = now_ms()

    for batch in range(3):
        retry(broker, [f"OSError: request {batch}-{number}" for number in range(100)], now)

    assert [(group.retried, group.message) for group in report(broker).groups] == [(300, "OSError: request 2-99")]
    assert (count_rows(broker, "dibs_errors"), count_rows(broker, "dibs_error_counts")) == (1, 3)
    write(broker, lambda connection: error_counts.forget(connection, now + 3 * DAY))
    assert count_rows(broker, "dibs_error_counts") == 2
    write(broker, lambda connection: error_counts.forget(connection, now + 32 * DAY))
    assert (count_rows(broker, "dibs_errors"), count_rows(broker, "dibs_error_counts")) == (0, 0)


def test_beyond_the_limit_a_group_replaces_a_quiet_one_or_is_counted_without_a_name(broker, monkeypatch):
    monkeypatch.setattr(error_counts, "MOST_GROUPS", 2)
    now = now_ms()
    retry(broker, ["a.Quiet"], now - 2 * HOUR)
    retry(broker, ["a.Busy"], now)

    retry(broker, ["a.Rare", "a.New", "a.New", "a.Rarer", "a.Busy"], now)
    die(broker, ["a.Dead"], now)
    until(lambda: len(broker.dead("a", limit=9)) == 1)

    found = report(broker)
    assert {group.exception: group.dead + group.retried for group in found.groups} == {"Busy": 2, "New": 2, "Dead": 1}
    assert (found.ungrouped, count_rows(broker, "dibs_errors")) == (3, 2)


@pytest.mark.parametrize(
    ("broker", "grouped", "ungrouping"),
    [
        # A move has stored them.
        ("memory", "dibs_jobs WHERE error_group IS NOT NULL", "UPDATE dibs_jobs SET error_group = NULL"),
        ("postgres", "dibs_states WHERE error_group IS NOT NULL", "UPDATE dibs_states SET error_group = NULL"),
    ],
    indirect=["broker"],
    ids=["memory", "postgres"],
)
def test_letters_without_a_stored_group_are_counted_and_selected_with_the_others(broker, grouped, ungrouping):
    now = now_ms()
    old = die(broker, ["KeyError: 1", "OSError: 2"], now - HOUR)
    until(lambda: count_rows(broker, grouped) == 2)
    write(broker, lambda connection: connection.execute(ungrouping))
    left = count_rows(broker, grouped)
    write(broker, lambda connection: error_counts.forget(connection, now + 32 * DAY))
    new = die(broker, ["KeyError: 3"], now)
    until(lambda: count_rows(broker, grouped) == left + 1)

    key, other = report(broker).groups

    assert (key.dead, key.letters, key.began, key.last, key.message) == (2, 2, now - HOUR, now, "KeyError: 3")
    assert (other.dead, other.letters, other.job, other.message) == (1, 1, old[1], "OSError: 2")
    assert listed(broker, key.id) == {old[0], *new}
    assert (broker.replay("a", Selection(error=key.id)), broker.drop("a", Selection(error=other.id))) == (2, 1)
    assert count_rows(broker, grouped) == 0


def test_each_namespace_has_its_own_counts_and_examples(postgres_world):
    brokers = {name: postgres_world.open(namespace=name) for name in ("one", "two")}

    for name, broker in brokers.items():
        retry(broker, [f"KeyError: {name}"], now_ms())

    for name, broker in brokers.items():
        assert [(group.retried, group.message) for group in report(broker).groups] == [(1, f"KeyError: {name}")]


def test_a_worker_does_not_wait_for_rows_that_another_has_locked(postgres_world):
    broker, now = postgres_world.open(), now_ms()
    retry(broker, ["KeyError: 1"], now)

    with closing(postgres_world.connect()) as frozen, frozen.transaction():
        frozen.execute("SELECT FROM dibs.dibs_errors, dibs.dibs_error_counts FOR UPDATE")
        retry(broker, ["KeyError: 2"], now)
    retry(broker, ["KeyError: 3"], now)

    assert [(group.retried, group.message) for group in report(broker).groups] == [(3, "KeyError: 3")]
    assert count_rows(broker, "dibs_error_counts") == 6
