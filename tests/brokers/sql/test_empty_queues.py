"""Queues without jobs add no work: as many statements, and as many steps of SQLite or rows of PostgreSQL."""

import sqlite3
from itertools import count

import pytest

from dibs.brokers.contract import DrainCheck, Queue
from dibs.brokers.postgres.consumer import depths
from dibs.brokers.sql.admin.admin import SqlAdmin
from dibs.brokers.sql.consumer import pruner
from dibs.brokers.sqlite.consumer.depths import SqliteDepths
from dibs.brokers.tables.ledger import errors, queue_stats
from dibs.brokers.tables.ledger.queue_stats import Begun
from dibs.cli.main import main
from dibs.ledger.periods import window
from dibs.model.message import now_ms
from dibs.outcome import Dead
from tests.support.sql_tables import work_of
from tests.support.waiting import job, receive

EMPTY = 1000
MINUTES = count(60_000, 60_000)

pytestmark = pytest.mark.parametrize("world", ["sqlite", "postgres"], indirect=True)


@pytest.fixture
def broker(world):
    """The queue "a" has a dead letter, "b" a ready job and "c" a delayed one. "a" has a worker."""
    broker = world.open()
    broker.send([job("a"), job("b"), job("c", delay=3600.0)])
    consumer = broker.consume(["a"], limit=1)
    consumer.settle([(receive(consumer, 1)[0], Dead(reason="failed", error="ValueError: no"))])
    return broker


def add_empty_queues(broker):
    broker.declare([Queue(name=f"export-{number}") for number in range(EMPTY)])


def count_depths(broker, session):
    begun = {Begun(now_ms() // 60_000 * 60_000 + next(MINUTES), "a")}
    if isinstance(session.connection, sqlite3.Connection):
        assert sorted(SqliteDepths(None)._neglected(session.connection, begun).values()) == [1]
    else:
        assert list(depths.PostgresDepths(session)._count(begun)) == []


def use_the_gate(_, session):
    gate, connection = session.jobs.gate, session.connection
    connection.execute(pruner.LEFTOVERS, (0, 0)).fetchall()
    gate.blocked_queues(connection)
    with session.write():
        gate.rates.set_timers(connection, {"line": 1}, 0)


def read_failures(_, session):
    connection, now = session.connection, now_ms()
    assert len(queue_stats.failures(connection, limit=5)) == 1
    queue_stats.runs(connection, 0, now=now, limit=5)
    assert (
        len(
            errors.report(connection, window(now - 60_000, None, now), task=None, error=None, limit=5, now=now).groups
        )
        == 1
    )


def check_drained(broker, _):
    assert DrainCheck(broker, ["a"]).poll()


def declare(broker, _):
    broker.declare([Queue(name="a")])


@pytest.mark.parametrize("act", [count_depths, use_the_gate, read_failures, check_drained, declare])
def test_empty_queues_add_no_work(broker, act, monkeypatch):
    without = work_of(broker, act, monkeypatch)

    add_empty_queues(broker)

    assert work_of(broker, act, monkeypatch) < without + EMPTY / 2


@pytest.mark.parametrize("words", ["list", "list --reason crashed", "replay --all --yes"])
def test_commands_on_dead_letters_open_only_the_queues_that_have_any(world, broker, words, monkeypatch):
    add_empty_queues(broker)
    opened, check = set(), SqlAdmin._check
    letter_groups = type(broker.ledger).letter_groups
    monkeypatch.setattr(SqlAdmin, "_check", lambda *given: opened.add(given[1]) or check(*given))
    monkeypatch.setattr(
        type(broker.ledger), "letter_groups", lambda *given: opened.add(given[1]) or letter_groups(*given)
    )

    assert main(["dead", *words.split(), "--url", world.url]) == 0

    assert opened == {"a"}
