"""How many jobs wait is counted at the side, bit by bit."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from dibs.brokers.sqlite.consumer import depths
from dibs.outcome import Done
from tests.support.threadless import no_threads
from tests.support.waiting import job, receive, until
from tests.support.worlds_sqlite import SqliteWorld


@pytest.fixture
def world(tmp_path: Path) -> Iterator[SqliteWorld]:
    """One database file."""
    made = SqliteWorld(tmp_path)
    yield made
    made.close()


def test_how_many_wait_is_counted_once_a_minute_behind_the_first_batch(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a"), job("a"), job("a"), job("a", delay=3600.0), job("b")])
    consumer = broker.consume(["a"], limit=1)

    def counted() -> list[int | None]:
        return [minute.depth for minute in broker.ledger.minutes(0) if minute.queue == "a"]

    (delivery,) = receive(consumer, 1)
    consumer.settle([(delivery, Done())])
    until(lambda: counted()[0] is not None)
    (delivery,) = receive(consumer, 1)
    consumer.settle([(delivery, Done())])
    consumer.close()

    assert counted()[0] == 2  # without the delayed job; the second batch had no more counted


def test_a_queue_that_nobody_works_on_is_counted_with_the_others(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a"), job("b"), job("b", delay=3600.0)])
    consumer = broker.consume(["a"], limit=1)

    consumer.settle([(delivery, Done()) for delivery in receive(consumer, 1)])

    until(lambda: {minute.queue: minute.depth for minute in broker.ledger.minutes(0)} == {"a": 0, "b": 1})


def test_where_no_thread_is_to_be_had_a_job_is_settled_all_the_same(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a")])
    consumer = broker.consume(["a"], limit=1)
    (delivery,) = receive(consumer, 1)

    with no_threads():
        consumer.settle([(delivery, Done())])
    consumer.close()

    assert [(minute.done, minute.depth) for minute in broker.ledger.minutes(0)] == [(1, None)]


def test_the_waiting_are_counted_slice_by_slice(world: SqliteWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    connection = world.open()._engine._open()._connection
    monkeypatch.setattr(depths, "_SLICE", 10)
    columns = "id, queue, state, priority, due, attempt, crashes, suspect, keep, private, body"
    rows: list[tuple[object, ...]] = [
        (f"{n}", "a", int(n % 5 == 0), n % 3, n, 1, 0, 0, 0, 0, b"") for n in range(100)
    ]
    rows += [("b", "b", 0, 5, None, 1, 0, 0, 0, 0, b""), ("over", "a", 4, 5, None, 1, 0, 0, 0, 0, b"")]
    connection.executemany(f"INSERT INTO dibs_jobs ({columns}) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)", rows)

    counts = list(depths.count_waiting(connection, "a"))

    assert (counts[0], sum(counts)) == (20, 100)
    assert max(counts[1:]) == 10
