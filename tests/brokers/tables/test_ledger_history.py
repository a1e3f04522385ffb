"""The statistics' statements are served by indexes, whatever else the file holds; old minutes are forgotten."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing

import pytest

from dibs.brokers.tables import schema
from dibs.brokers.tables.ledger import queue_stats
from dibs.ledger.periods import DAY
from dibs.ledger.statistics import MINUTE
from dibs.ledger.tally import MinuteSums
from dibs.model.message import Delivery, Message
from dibs.outcome import Done, Run
from tests.support.query_plans import uses

_NAMES = {
    "hidden": "[]",
    "since": 1,
    "now": 2,
    "limit": 3,
    "low": "",
    "high": "x",
    "keep": 4,
    "state": 4,
    "queue": "a",
    "minute": 5,
}


@pytest.fixture
def connection() -> Iterator[sqlite3.Connection]:
    """A file's tables, in memory."""
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as made:
        schema.create(made)
        yield made


@pytest.mark.parametrize(
    ("statement", "index"),
    [
        (queue_stats.OVER, "SEARCH dibs_jobs USING INDEX dibs_over (state=? AND <expr>>? AND <expr><?)"),
        (queue_stats.DEAD, "SEARCH dibs_jobs USING INDEX dibs_dead (state=? AND queue=? AND ended>?)"),
        (queue_stats.RUNS, "SEARCH dibs_jobs USING INDEX sqlite_autoindex_dibs_jobs_1 (id=?)"),
        (queue_stats.UNCOUNTED, "SEARCH dibs_minutes USING PRIMARY KEY (minute=? AND queue=?)"),
    ],
)
def test_a_statement_is_served_by_its_index(connection: sqlite3.Connection, statement: str, index: str) -> None:
    plan = [row[3] for row in connection.execute(f"EXPLAIN QUERY PLAN {statement}", _NAMES)]

    assert uses(plan, index), plan
    assert not any(step.startswith("SCAN dibs_jobs") for step in plan)


def test_a_clock_that_is_set_back_makes_nothing_negative() -> None:
    now = 100 * MINUTE
    delivery = Delivery(message=Message(body=b"", queue="a", id="1", enqueued=now), receipt=None)
    tally = MinuteSums()

    tally.add_all([(delivery, Done(run=Run(now - 3_600_000, now - 7_200_000)))], prefix="", now=now)

    (minute,) = tally.minutes()
    assert (minute.runs, minute.ran, minute.waits, minute.waited, minute.longest) == (1, 0, 1, 0, 0)


def test_minutes_are_forgotten_after_two_days(connection: sqlite3.Connection) -> None:
    old, new = 119 * MINUTE, 120 * MINUTE + 2 * DAY
    for start in (old, new):
        tally = MinuteSums()
        tally.add("a", "done", start, started=start, ended=start + 5, since=start - 7)
        queue_stats.set_depths(connection, dict.fromkeys(queue_stats.add(connection, tally), 0))

    assert [minute.start for minute in queue_stats.minutes(connection, 0)] == [new]


def test_a_batch_adds_to_what_others_added(connection: sqlite3.Connection) -> None:
    for waited in (7, 3):
        tally = MinuteSums()
        tally.add("n.a", "done", MINUTE, started=MINUTE, ended=MINUTE + 5, since=MINUTE - waited)
        queue_stats.add(connection, tally)

    (found,) = queue_stats.minutes(connection, MINUTE, prefix="n.")
    assert (found.queue, found.done, found.ran, found.waited, found.longest) == ("a", 2, 10, 10, 7)
    assert queue_stats.minutes(connection, MINUTE, prefix="m.") == []
