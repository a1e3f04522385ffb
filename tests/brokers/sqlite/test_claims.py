"""Claims: what they cost, their order, and fairness among queues (P5)."""

import itertools
import select
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from dibs.brokers.sql import cancel_requests, rows
from dibs.brokers.sql.admin import admin, dead_letters
from dibs.brokers.sql.broker import SqlBroker
from dibs.brokers.sql.consumer import claim as claiming
from dibs.brokers.sql.ledger import ledger, runs
from dibs.brokers.sqlite import fast_path as producers_fast_path
from dibs.brokers.sqlite.consumer import depths, fast_path
from dibs.brokers.sqlite.tables import job_table
from dibs.brokers.sqlite.tables.job_table import _FINISH_RANGE, _FINISH_TOGETHER, _READY, JOBS
from dibs.brokers.tables import pruning, queries, tags
from dibs.errors import BrokerError, ReceiptLost
from dibs.model.keys import KEYS
from dibs.model.message import now_ms
from dibs.model.selection import Selection
from dibs.outcome import Dead, Done, RetryIn, Run
from tests.support.query_plans import uses
from tests.support.waiting import job, receive
from tests.support.worlds_sqlite import SqliteWorld


@pytest.fixture
def broker(tmp_path: Path) -> Iterator[SqlBroker]:
    """An empty broker."""
    world = SqliteWorld(tmp_path)
    yield world.open()
    world.close()


@pytest.fixture
def stopped_clock(monkeypatch):
    """Stop time, so that no job and no periodic housekeeping comes due during the test."""
    now, uptime = now_ms() * 10**6 + 500_000, time.monotonic()  # half a millisecond absorbs the rounding of floats
    monkeypatch.setattr(time, "time_ns", lambda: now)
    monkeypatch.setattr(time, "time", lambda: now / 1e9)
    monkeypatch.setattr(time, "monotonic", lambda: uptime)


#: A value for every named parameter.
_NAMED = defaultdict(lambda: 1)


@pytest.mark.parametrize(
    ("statement", "values", "index"),
    [
        (_READY, ("a", 1), "INDEX dibs_ready (state=? AND queue=?)"),
        (job_table._HOLD, (1, 1, "[]"), "INTEGER PRIMARY KEY (rowid=?)"),
        (job_table._HOLD_RANGE, (1, 1, 1, 2), "INTEGER PRIMARY KEY (rowid>? AND rowid<?)"),
        (_FINISH_TOGETHER, (1, 1, "w", None, 1, "[]"), "INTEGER PRIMARY KEY (rowid=?)"),
        (_FINISH_RANGE, (1,) * 7, "INTEGER PRIMARY KEY (rowid>? AND rowid<?)"),
        (job_table._HOLD_ONE, (1, 1, 1), "INTEGER PRIMARY KEY (rowid=?)"),
        (job_table._PROMOTE, ("a", 1, 1), "INDEX dibs_by_due (state=? AND queue=? AND due<?)"),
        (job_table.PEEK, ("[]",), "COVERING INDEX dibs_ready (state=? AND queue=?)"),
        (job_table.PEEK, ("[]",), "COVERING INDEX dibs_by_due (state=? AND queue=?)"),
        (fast_path._PEEK_ONE, ("a",), "COVERING INDEX dibs_ready (state=? AND queue=?)"),
        (fast_path._PEEK_ONE, ("a",), "COVERING INDEX dibs_by_due (state=? AND queue=?)"),
        (job_table._REMOVE, (1, 1), "INTEGER PRIMARY KEY (rowid=?)"),
        (job_table._REQUEUE_WORKER, (1, 1, 1, 1), "INDEX dibs_running (state=? AND receipt>? AND receipt<?)"),
        (
            dead_letters.WINDOW,
            _NAMED,
            "INDEX dibs_dead (state=? AND queue=? AND ended>? AND ended<?",
        ),
        (dead_letters.CAUSES, _NAMED, "INDEX dibs_dead (state=? AND queue=? AND ended>?)"),
        (runs._ADD_DEAD, (1, "a"), "INTEGER PRIMARY KEY (rowid=?)"),
        (dead_letters.NAMED, _NAMED, "INDEX sqlite_autoindex_dibs_jobs_1 (id=?)"),
        (dead_letters._PLACE, ("a", "a"), "INDEX sqlite_autoindex_dibs_jobs_1 (id=?)"),
        (dead_letters._LETTER, (1, "a"), "INTEGER PRIMARY KEY (rowid=?)"),
        (dead_letters.SMALL_LETTERS, ("[]",), "INTEGER PRIMARY KEY (rowid=?)"),
        (job_table._REPLAY, (1, 1, "a"), "INTEGER PRIMARY KEY (rowid=?)"),
        (job_table._DROP, (1, "a"), "INTEGER PRIMARY KEY (rowid=?)"),
        (cancel_requests.FIND, ("[]", ""), "INDEX sqlite_autoindex_dibs_jobs_1 (id=?)"),
        (job_table._CANCELLABLE, (), "INDEX sqlite_autoindex_dibs_jobs_1 (id=?)"),
        (job_table._CANCEL_KEPT, (1, "a"), "INDEX sqlite_autoindex_dibs_jobs_1 (id=?)"),
        (job_table._CANCEL_UNKEPT, (), "INDEX sqlite_autoindex_dibs_jobs_1 (id=?)"),
        (cancel_requests.END, (), "INDEX sqlite_autoindex_dibs_jobs_1 (id=?)"),
        (cancel_requests.HELD, (1, 1), "INDEX sqlite_autoindex_dibs_jobs_1 (id=?)"),
        (queries.EXISTING, ("[]", "", "b"), "INDEX sqlite_autoindex_dibs_jobs_1 (id=?)"),
        (ledger._RUNNERS, (1, "[]"), "INDEX sqlite_autoindex_dibs_jobs_1 (id=?)"),
        (queries.BY_ID, ("a", "", "b"), "INDEX sqlite_autoindex_dibs_jobs_1 (id=?)"),
        (queries.ENDINGS, ("[]", "", "b"), "INDEX sqlite_autoindex_dibs_jobs_1 (id=?)"),
        (queries._RUNS, ("[]",), "INDEX dibs_runs_of (job=?)"),
        (queries.DETAILS, ("[]",), "INDEX sqlite_autoindex_dibs_jobs_1 (id=?)"),
        (queries.BY_SEQ, ("[]",), "dibs_notes USING PRIMARY KEY (job=?)"),
        (queries.BY_SEQ, ("[]",), "INTEGER PRIMARY KEY (rowid=?)"),
        (queries.BY_IDS, ("[]", "", "b"), "INDEX sqlite_autoindex_dibs_jobs_1 (id=?)"),
        (queries.FITTING_TAGGED, _NAMED, "INDEX dibs_tags_of (job=?)"),
        (tags._EXACT, _NAMED, "COVERING INDEX dibs_tags_by_text (name=? AND text=? AND rowid<?)"),
        (tags._NEWEST_PREFIX, _NAMED, "INTEGER PRIMARY KEY (rowid>? AND rowid<?)"),
        (queries.FITTING, _NAMED, "INTEGER PRIMARY KEY (rowid<?)"),
        (queries.FITTING_AMONG, _NAMED, "INTEGER PRIMARY KEY (rowid=?)"),
        (queries._PLACES[0], _NAMED, "COVERING INDEX dibs_ready (state=? AND queue>? AND queue<?)"),
        (queries._PLACES[1], _NAMED, "COVERING INDEX dibs_by_due (state=? AND queue>? AND queue<?)"),
        (queries._PLACES[2], _NAMED, "COVERING INDEX dibs_running (state=?)"),
        (queries._PLACES[3], _NAMED, "COVERING INDEX dibs_dead (state=? AND queue>? AND queue<?)"),
        (queries._PLACES[4], _NAMED, "COVERING INDEX dibs_over (state=?)"),
        (queries._PLACES[5], _NAMED, "COVERING INDEX dibs_over (state=?)"),
        (pruning._FORGETTABLE, (1, 1), "INDEX dibs_over (state=? AND <expr><?)"),
        (pruning._HAS_FORGETTABLE, (1,), "INDEX dibs_over (state=? AND <expr><?)"),
        (pruning._FORGET, ("[]",), "INTEGER PRIMARY KEY (rowid=?)"),
        (pruning._FORGET_RUNS, ("[]",), "INDEX dibs_runs_of (job=?)"),
        (pruning._FORGET_NOTES, ("[]",), "dibs_notes USING PRIMARY KEY (job=?)"),
        (pruning._FORGET_BODIES, ("[]",), "dibs_bodies USING INDEX sqlite_autoindex_dibs_bodies_1 (job=?)"),
        (producers_fast_path._TAKEN, ("[]",), "INDEX sqlite_autoindex_dibs_jobs_1 (id=?)"),
        (depths._NEXT_PRIORITY, _NAMED, "COVERING INDEX dibs_ready (state=? AND queue=? AND priority<?)"),
        (depths._COUNT_SLICE, _NAMED, "COVERING INDEX dibs_ready (state=? AND queue=? AND priority=? AND rowid>?)"),
        (depths._COUNT_DUE, _NAMED, "COVERING INDEX dibs_by_due (state=? AND queue=? AND due<?)"),
        (admin._ALL_QUEUES, {"now": 1}, "COVERING INDEX dibs_ready (state=? AND queue=?)"),
        (admin._ALL_QUEUES, {"now": 1}, "COVERING INDEX dibs_by_due (state=? AND queue=? AND due<?)"),
        (admin._RUNNING, (), "INDEX dibs_running (state=?)"),
        (admin._ALL_QUEUES, {"now": 1}, "COVERING INDEX dibs_dead (state=? AND queue=?)"),
        (
            job_table._PURGE["ready"],
            {"queue": "a", "now": 1, "most": 1, "later": 1},
            "INDEX dibs_ready (state=? AND queue=?)",
        ),
        (
            job_table._PURGE["delayed"],
            {"queue": "a", "now": 1, "most": 1, "later": 1},
            "INDEX dibs_by_due (state=? AND queue=? AND due>?)",
        ),
    ],
)
def test_each_statement_is_served_by_its_index(
    broker: SqlBroker, statement: str, values: tuple[Any, ...] | dict[str, int], index: str
) -> None:
    connection = broker._engine._open()._connection

    plan = [row[3] for row in connection.execute(f"EXPLAIN QUERY PLAN {statement}", values)]

    assert uses(plan, index), plan
    assert not any(step.startswith("SCAN dibs_jobs") for step in plan), plan
    # Sorting the few that are running, or named by the caller, is fine.
    if statement not in {dead_letters.NAMED, admin._RUNNING}:
        assert not any("TEMP B-TREE" in step for step in plan), plan


def test_no_queue_has_precedence(broker: SqlBroker) -> None:
    broker.send([job("deep") for _ in range(100)])
    broker.send([job("a"), job("b")])
    consumer = broker.consume(["deep", "a", "b"], limit=6)

    got = consumer.receive(6)

    assert sorted(delivery.message.queue for delivery in got) == ["a", "b", "deep", "deep", "deep", "deep"]


def test_one_slot_serves_all_queues_in_turns(broker: SqlBroker) -> None:
    for name in ("a", "b", "c"):
        broker.send([job(name) for _ in range(3)])
    consumer = broker.consume(["a", "b", "c"], limit=1)
    order = []

    for _ in range(6):
        (delivery,) = consumer.receive(1)
        consumer.settle([(delivery, Done())])
        order.append(delivery.message.queue)

    assert {*order[:3]} == {*order[3:]} == {"a", "b", "c"}


def test_a_batch_comes_in_order(broker: SqlBroker) -> None:
    broker.send([job("a", str(number).encode(), priority=number % 3) for number in range(30)])

    got = broker.consume(["a"], limit=30).receive(30)

    ranks = [(-delivery.message.priority, int(delivery.message.body)) for delivery in got]
    assert ranks == sorted(ranks)


def test_text_that_is_no_utf8_holds_up_no_job(broker: SqlBroker) -> None:
    broker.send([job("a", task="one"), job("a", task="two"), job("a")])
    broker._engine._open()._connection.execute("UPDATE dibs_jobs SET task = CAST(x'ff41' AS TEXT) WHERE task = 'two'")

    got = broker.consume(["a"], limit=3).receive(3)

    assert [delivery.message.task for delivery in got] == ["one", "\\xffA", None]


@pytest.mark.parametrize("stored", [b"\xffA", b"\\\xff", b"\\xff", b'\xe2"\n\x00\xe2\x82', "\\x é".encode()])
def test_a_shared_column_is_read_as_any_other_text(broker: SqlBroker, stored: bytes) -> None:
    broker.send([job("a")])
    broker._engine._open()._connection.execute("UPDATE dibs_jobs SET error = CAST(? AS TEXT)", (stored,))

    (got,) = broker.consume(["a"], limit=1).receive(1)

    assert got.message.error == stored.decode(errors="backslashreplace")


@pytest.mark.usefixtures("stopped_clock")
def test_a_claim_costs_the_same_however_many_jobs_are_delayed(broker: SqlBroker) -> None:
    consumer = broker.consume(["a"], limit=1)

    def steps() -> int:
        """Return how many instructions of SQLite's machine it takes to claim a job and to settle it."""
        broker.send([job("a")])
        count = itertools.count()
        consumer._connection.set_progress_handler(lambda: next(count) and 0, 1)
        (delivery,) = consumer.receive(1)
        consumer.settle([(delivery, Done())])
        consumer._connection.set_progress_handler(None, 1)
        return next(count)

    steps()  # the first one compiles the statements
    alone = steps()
    for _ in range(5):
        broker.send([job("a", delay=3600.0) for _ in range(2000)])

    assert steps() <= alone * 1.1


def test_a_hundred_jobs_with_results_of_their_own_are_recorded_by_one_statement(broker: SqlBroker) -> None:
    broker.send([job("a") for _ in range(100)])
    consumer = broker.consume(["a"], limit=100)
    got = receive(consumer, 100)
    statements: list[str] = []
    consumer._connection.set_trace_callback(statements.append)

    results = [None, *(f'"é{"x" * number}"'.encode() for number in range(99))]

    consumer.settle([(each, Done(result, run=Run(1, 2))) for each, result in zip(got, results, strict=True)])

    assert len([text for text in statements if "state = 4" in text]) == 1
    assert {broker.ledger.job(each.message.id).status for each in got} == {"done"}  # type: ignore[union-attr]
    assert [result for (result,) in consumer._connection.execute("SELECT result FROM dibs_jobs")] == results
    assert not consumer._connection.results


@pytest.mark.parametrize("column", [name for name in rows.ClaimedRow.__struct_fields__ if name not in {"id", "seq"}])
def test_a_claim_drops_no_column(broker: SqlBroker, column: str) -> None:
    broker.send([job("a"), job("a")])
    consumer = broker.consume(["a"], limit=2)
    connection = consumer._connection
    texts = {
        "task": "t",
        "content_type": "c",
        "headers": '{"a":1}',
        "properties": '{"a":1}',
        "error": "e",
        "body": b"b",
    }
    connection.execute(f"UPDATE dibs_jobs SET {column} = ? WHERE seq = 2", (texts.get(column, 2),))
    read = [
        rows.ClaimedRow(*row) for row in connection.execute(f"SELECT {rows.columns(rows.ClaimedRow)} FROM dibs_jobs")
    ]

    got = consumer.receive(2)

    assert {each.receipt[0]: (each.message, each.returns) for each in got} == {
        row.seq: (rows.to_message(row, "a"), row.returns) for row in read
    }


def test_a_claim_takes_no_job_between_those_that_it_chose(broker: SqlBroker) -> None:
    broker.send([job("a"), job("b"), job("a")])
    assert len(broker.consume(["a"], limit=2).receive(2)) == 2

    assert len(broker.consume(["b"], limit=1).receive(1)) == 1


@pytest.mark.usefixtures("stopped_clock")
@pytest.mark.parametrize("queues", [["a"], ["a", "b"]], ids=len)
def test_a_job_takes_one_transaction_in_a_backlog_and_two_at_an_idle_worker(broker: SqlBroker, queues) -> None:
    broker.send([job("a") for _ in range(3)])
    consumer = broker.consume(queues, limit=1)
    consumer.settle([(consumer.receive(1)[0], Done())])
    consumer._session._depths._thread.join()
    (first,) = consumer.receive(1)
    seen: list[str] = []
    consumer._connection.set_trace_callback(seen.append)

    (last,) = consumer.exchange([(first, Done())], 1)
    assert consumer.exchange([(last, Done())], 1) == []
    broker.send([job("a")])
    assert len(consumer.receive(2)) == 1

    look, record, claim = ["BEGIN", "SELECT", "SELECT"], ["SELECT", "UPDATE", "UPDATE"], ["SELECT", "UPDATE"]
    verbs = [statement.split()[0] for statement in seen if not statement.startswith("--")]
    assert verbs == [*look, *record, *claim, "COMMIT", *look, *record, "COMMIT", *look, *claim, "COMMIT"]
    assert consumer.timeout() > 0


@pytest.mark.usefixtures("stopped_clock")
def test_an_exchange_sets_the_timer_for_a_delayed_job_and_declines_when_it_is_due(broker, monkeypatch) -> None:
    broker.send([job("a"), job("a")])
    consumer = broker.consume(["a"], limit=2)
    first, second = consumer.receive(2)
    due = now_ms() + 100
    broker.send([job("a", due=due)])

    assert consumer.exchange([(first, Done())], 1) == []
    assert 0 < consumer.timeout() <= 0.1
    monkeypatch.setattr(time, "time_ns", lambda: due * 10**6)
    assert consumer.exchange([(second, Done())], 2) is None


def test_an_exchange_wakes_the_callers_that_wait_for_its_jobs(broker: SqlBroker, monkeypatch) -> None:
    broker.send([sent := job("a")])
    consumer = broker.consume(["a"], limit=1)
    woken: list[str] = []
    monkeypatch.setattr(consumer._session._waiters, "wake", woken.extend)

    assert consumer.exchange([(consumer.receive(1)[0], Done())], 1) == []

    assert woken == [sent.id]


@pytest.mark.parametrize("failure", ["RAISE(ABORT, 'no')", "json('{')"])
def test_a_failing_claim_neither_buries_nor_repeats_a_finished_job(broker: SqlBroker, failure: str) -> None:
    broker.send([job("a"), job("a")])
    consumer = broker.consume(["a"], limit=1)
    done = [(consumer.receive(1)[0], Done())]
    consumer._connection.execute(
        f"CREATE TRIGGER refuse BEFORE UPDATE ON dibs_jobs WHEN new.state = 2 BEGIN SELECT {failure}; END"
    )

    with suppress(BrokerError):
        assert consumer.exchange(done, 1) is None
    assert consumer.exchange(done, 1) is None
    consumer.settle(done)

    assert consumer._connection.execute("SELECT state FROM dibs_jobs ORDER BY seq").fetchall() == [(4,), (0,)]


def test_a_backlog_does_not_starve_a_unique_job_that_becomes_due(broker: SqlBroker, monkeypatch) -> None:
    broker.send([job("a") for _ in range(10)])
    consumer = broker.consume(["a"], limit=1)
    assert len(consumer.receive(1) + consumer.receive(1)) == 2
    due = now_ms() + 60_000
    broker.send([unique := job("a", due=due, headers={KEYS: {"unique": "0" * 32}})])
    monkeypatch.setattr(time, "time_ns", lambda: (due + 1) * 10**6)

    assert unique.id in [each.message.id for _ in range(3) for each in consumer.receive(1)]


def test_jobs_that_are_due_together_are_made_ready_bit_by_bit(
    broker: SqlBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(claiming, "_PROMOTED_AT_ONCE", 10)
    due = now_ms()
    with monkeypatch.context() as past:  # a job that is already due is stored as ready
        past.setattr(time, "time_ns", lambda: (due - 200) * 10**6)
        broker.send([job("a", due=due) for _ in range(100)])
    consumer = broker.consume(["a"], limit=1)

    assert len(receive(consumer, 1)) == 1

    (info,) = broker.queues()
    stored = broker._engine._open()._connection.execute("SELECT sum(state = 0), sum(state = 1) FROM dibs_jobs")
    assert stored.fetchall() == [(9, 90)]
    assert (info.ready, info.delayed) == (99, 0)
    # Whoever has room for more than that gets it at once all the same.
    assert len(broker.consume(["a"], limit=80).receive(80)) == 80
    assert len(receive(consumer, 19)) == 19


def test_another_consumers_receipt_is_refused(broker: SqlBroker) -> None:
    broker.send([job("a")])
    holder, other = broker.consume(["a"], limit=1), broker.consume(["a"], limit=1)
    (delivery,) = receive(holder, 1)

    with pytest.raises(ReceiptLost):
        other.settle([(delivery, Done())])

    holder.settle([(delivery, Done())])


def test_of_two_outcomes_for_one_delivery_the_first_counts(broker: SqlBroker) -> None:
    broker.send([job("a")])
    consumer = broker.consume(["a"], limit=1)
    (delivery,) = receive(consumer, 1)

    with pytest.raises(ReceiptLost) as caught:
        consumer.settle([(delivery, RetryIn(0, delivery.message)), (delivery, Dead("failed", "boom"))])

    assert caught.value.deliveries == (delivery,)
    assert (broker.queues()[0].ready, broker.queues()[0].dead) == (1, 0)


def test_a_settle_is_one_transaction(broker: SqlBroker) -> None:
    broker.send([job("a") for _ in range(50)])
    consumer = broker.consume(["a"], limit=50)
    got = receive(consumer, 50)
    seen: list[str] = []
    consumer._connection.set_trace_callback(seen.append)

    consumer.settle([(delivery, Done()) for delivery in got])

    assert [statement for statement in seen if statement in {"BEGIN IMMEDIATE", "COMMIT"}] == [
        "BEGIN IMMEDIATE",
        "COMMIT",
    ]


@pytest.mark.usefixtures("stopped_clock")
def test_a_woken_consumer_needs_no_separate_poll(broker: SqlBroker, monkeypatch: pytest.MonkeyPatch) -> None:
    consumer = broker.consume(["a"], limit=3)
    peek, looks = JOBS.peek, []

    def count(*values: Any) -> list[job_table.QueueHead]:
        looks.append(values)
        return peek(*values)

    monkeypatch.setattr(JOBS, "peek", count)

    def look() -> tuple[int, int]:
        looks.clear()
        return len(consumer.receive(3)), len(looks)

    assert look() == (0, 2)  # behind the second one it is woken
    assert consumer.timeout() > 0
    assert look() == (0, 1)  # it is still
    broker.send([job("a")])
    assert look() == (1, 0)  # it was told, and does not look first
    assert consumer.timeout() > 0
    broker.send([job("a")])
    assert select.select([consumer], [], [], 10)[0]
    assert look() == (1, 0)


@pytest.mark.usefixtures("stopped_clock")
def test_a_worker_that_is_woken_for_a_job_that_is_gone_or_not_due_polls_as_usual(broker: SqlBroker) -> None:
    consumer = broker.consume(["a"], limit=1)
    assert consumer.receive(1) == []
    broker.send([job("a")])
    broker.purge("a", state="ready")

    assert consumer.receive(1) == []
    assert consumer.timeout() > 0  # it has looked, and waits to be woken

    broker.send([job("a", due=now_ms() + 100)])
    assert consumer.receive(1) == []
    assert 0 < consumer.timeout() <= 0.1


def test_paging_goes_on_from_the_beginning_when_its_place_is_gone(broker: SqlBroker) -> None:
    broker.send([job("a", id=str(number)) for number in range(4)])
    consumer = broker.consume(["a"], limit=4)
    consumer.settle([(delivery, Dead("failed", "boom")) for delivery in receive(consumer, 4)])
    broker.drop("a", Selection(ids=frozenset({"1"})))

    assert [letter.message.id for letter in broker.dead("a", limit=2, after="1")] == ["0", "2"]


def test_replaying_more_than_a_batch_replays_each_once(broker: SqlBroker, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dead_letters, "BATCH", 10)
    broker.send([job("a", str(number).encode()) for number in range(25)])
    consumer = broker.consume(["a"], limit=25)
    consumer.settle([(delivery, Dead("failed", "boom")) for delivery in receive(consumer, 25)])

    assert broker.replay("a") == 25

    got = receive(consumer, 25)
    assert [int(delivery.message.body) for delivery in got] == list(range(25))


def test_a_consumer_without_queues_receives_nothing(broker: SqlBroker) -> None:
    consumer = broker.consume([], limit=1)

    assert [consumer.receive(1), consumer.receive(1)] == [[], []]
