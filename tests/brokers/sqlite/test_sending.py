"""Sending: shared commits, forks, deaths between commits, and the caller's own transaction (P1)."""

import ctypes
import errno
import fcntl
import os
import sqlite3
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from dibs import Dibs
from dibs.brokers.memory import database as memory
from dibs.brokers.sql.broker import SqlBroker
from dibs.brokers.sql.rows import NewJobs
from dibs.brokers.sqlite import group_commit
from dibs.brokers.sqlite.storage import files, forking
from dibs.brokers.sqlite.storage.errors import translated
from dibs.brokers.sqlite.storage.wal_checkpoints import Checkpoints
from dibs.brokers.tables.schema import SCHEMA_VERSION
from dibs.errors import BrokerBusy, DibsError, HandoverUncertain, JobExists, StoreGone, StoreUnusable, UsageError
from dibs.model.message import Message, now_ms
from tests.support.waiting import job, receive, until
from tests.support.worlds_sqlite import Process, SqliteWorld


@pytest.fixture
def world(tmp_path: Path) -> Iterator[SqliteWorld]:
    """One database file."""
    made = SqliteWorld(tmp_path)
    yield made
    made.close()


def count_commits(broker: SqlBroker) -> list[str]:
    """Return a list that grows by one with each commit of the broker's sends."""
    commits: list[str] = []

    def note(statement: str) -> None:
        if statement == "COMMIT":
            commits.append(statement)

    broker._engine._open().commits._connection.set_trace_callback(note)
    return commits


def send_at_once(broker: SqlBroker, batches: list[list[Message]]) -> list[Exception | None]:
    """Send from a thread each, all of them lined up before the first one gets its turn; return their errors."""
    errors: list[Exception | None] = [None] * len(batches)
    commits = broker._engine._open().commits

    def send(number: int) -> None:
        try:
            broker.send(batches[number])
        except Exception as error:  # noqa: BLE001  # whatever it is, the test looks at it
            errors[number] = error

    threads = [threading.Thread(target=send, args=(number,)) for number in range(len(batches))]
    with commits.turn:
        for thread in threads:
            thread.start()
        until(lambda: len(commits._waiting) == len(batches))
    for thread in threads:
        thread.join()
    return errors


def in_fork(action: Callable[[], None]) -> int:
    """Run `action` in a forked child; return its exit code, 1 if it raised."""
    pid = os.fork()
    if pid == 0:
        code = 1
        try:
            action()
            code = 0
        finally:
            os._exit(code)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


def test_concurrent_sends_share_a_commit(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a")])
    commits = count_commits(broker)

    errors = send_at_once(broker, [[job("a")] for _ in range(20)])

    assert errors == [None] * 20
    assert len(commits) == 1
    assert broker.queues()[0].ready == 21


def test_sixteen_threads_that_send_one_by_one_meet_in_the_same_commits(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a")])
    commits = count_commits(broker)

    def send() -> None:
        for _ in range(50):
            broker.send([job("a")])

    threads = [threading.Thread(target=send) for _ in range(16)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()

    assert broker.queues()[0].ready == 801
    assert len(commits) <= 800 / 4  # about 60 where nothing else is going on


def test_who_is_woken_by_nobody_returns_all_the_same(world: SqliteWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    broker = world.open()
    broker.send([job("a")])
    slept: list[group_commit.PendingWrite] = []
    monkeypatch.setattr(
        group_commit, "_wake", slept.append
    )  # as if each were interrupted before it wakes the next one

    errors = send_at_once(broker, [[job("a")] for _ in range(5)])

    assert errors == [None] * 5
    assert len(slept) >= 4
    assert broker.queues()[0].ready == 6


def test_a_send_that_fails_harms_none_of_those_it_shares_a_commit_with(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a", id="taken")])
    wrong_type = job("a", task=object())

    errors = send_at_once(
        broker, [[job("a")], [job("a"), job("a", id="taken")], [job("a"), wrong_type], [job("a", id="2"), job("a")]]
    )

    assert (errors[0], errors[3]) == (None, None)
    assert isinstance(errors[1], JobExists)
    assert errors[1].ids == ("taken",)
    assert isinstance(errors[2], UsageError)
    assert broker.queues()[0].ready == 4


def test_an_id_twice_in_one_call_is_refused(world: SqliteWorld) -> None:
    with pytest.raises(JobExists, match="twice") as caught:
        world.open().send([job("a", id="x"), job("a", id="y"), job("a", id="x")])

    assert caught.value.ids == ("x",)
    assert world.open().queues() == []


def test_one_who_waits_too_long_for_other_threads_is_told_what_became_of_it(world: SqliteWorld) -> None:
    broker = world.open(handover_timeout=0.1)
    broker.send([job("a")])
    commits = broker._engine._open().commits

    with ThreadPoolExecutor() as pool, commits.turn:
        with pytest.raises(BrokerBusy, match="nothing was stored"):
            pool.submit(broker.send, [job("a")]).result()
        commits._waiting = deque(maxlen=0)  # as if the thread that has the turn had gathered it
        with pytest.raises(HandoverUncertain) as caught:
            pool.submit(broker.send, [job("a", id="in-doubt")]).result()

    assert caught.value.ids == ("in-doubt",)


def test_a_single_send_is_one_statement_and_a_batch_one_transaction(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a")])
    seen: list[str] = []
    broker._engine._open().commits._connection.set_trace_callback(seen.append)

    broker.send([job("a")])
    broker.send([job("a", headers={"h": 1})])

    verbs = [statement.split()[0] for statement in seen]
    assert verbs == ["INSERT", "BEGIN", "SELECT", "INSERT", "COMMIT"]


def test_a_single_send_stores_nothing_in_a_file_that_another_version_has_changed(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a")])
    with closing(sqlite3.connect(world.path, isolation_level=None)) as other:
        other.execute("UPDATE dibs_meta SET version = version + 1, oldest = oldest + 1")

        with pytest.raises(StoreGone, match=f"changed to schema version {SCHEMA_VERSION + 1}"):
            broker.send([job("a")])

        assert other.execute("SELECT count(*) FROM dibs_jobs").fetchone() == (1,)


def test_a_single_send_waits_for_a_lock_and_then_checks_that_the_file_is_still_there(
    world: SqliteWorld,
) -> None:
    broker = world.open()
    broker.send([job("a")])
    with closing(sqlite3.connect(world.path, isolation_level=None)) as other:
        other.execute("BEGIN IMMEDIATE")
        seen: list[str] = []
        broker._engine._open().commits._connection.set_trace_callback(seen.append)
        with ThreadPoolExecutor(1) as thread:
            sent = thread.submit(broker.send, [job("a")])
            until(lambda: any("PRAGMA busy_timeout" in statement for statement in seen))
            assert not sent.done()

            world.path.rename(world.path.with_name("elsewhere.db"))
            other.execute("ROLLBACK")

            with pytest.raises(StoreGone, match="removed or replaced"):
                sent.result()

        assert other.execute("SELECT count(*) FROM dibs_jobs").fetchone() == (1,)


def test_a_single_send_is_no_part_of_a_transaction_that_could_not_be_ended(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a")])
    broker._engine._open().commits._connection.execute("BEGIN")

    broker.send([job("a")])

    assert broker.queues()[0].ready == 2


def test_a_single_send_writes_less_than_four_pages(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a")])
    wal = world.path.with_name("dibs.db-wal")
    before = wal.stat().st_size

    for _ in range(200):  # fewer than lead to a checkpoint, behind which the WAL is written from its beginning
        broker.send([job("a")])

    pages = (wal.stat().st_size - before) / (24 + 4096)
    # The row, its id and its place in the line, one page each; now and then one of them needs another page.
    assert 3 * 200 <= pages < 4 * 200


def test_a_single_send_waits_its_turn_and_checks_for_other_files_once(
    world: SqliteWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    broker = world.open()
    broker.send([job("a")])
    calls: list[str] = []

    def count(module: ModuleType, name: str) -> None:
        real = getattr(module, name)

        def counted(*args: object) -> object:
            calls.append(name)
            return real(*args)

        patch.setattr(module, name, counted)

    hour_ago = time.time() - 3600  # long since anything was made or removed there
    os.utime(world.path.parent, (hour_ago, hour_ago))
    broker.send([job("a")])
    with monkeypatch.context() as patch:
        count(os, "stat")
        count(fcntl, "flock")

        broker.send([job("a")])

    assert calls == [*["flock"] * 3, "stat", "flock"]


def test_only_what_a_job_says_is_bound_to_its_insert(world: SqliteWorld) -> None:
    broker = world.open()
    later = now_ms() + 3_600_000
    plain = job("a", b"{}", task="t", content_type="application/json", priority=7, enqueued=5, keep=3)
    more: dict[str, Any] = {"attempt": 2, "crashes": 1, "is_suspect": True, "error": "e", "unknown_since": 1}
    more |= {"is_private": True}
    more |= {"due": later, "expires": later, "headers": {"h": 1}, "properties": {"reply_to": "r"}}

    assert NewJobs([plain], "").fast_rows
    assert not any(NewJobs([job("a", **{name: value})], "").fast_rows for name, value in more.items())
    assert not NewJobs([job("a"), job("a", due=0)], "").fast_rows
    broker.send([plain])
    assert [each.message for each in receive(broker.consume(["a"], limit=1), 1)] == [plain]


def test_a_thousand_jobs_of_a_task_are_inserted_by_17_statements(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a")])
    statements: list[str] = []
    broker._engine._open().commits._connection.set_trace_callback(statements.append)

    broker.send([job("a", str(number).encode()) for number in range(1000)])

    assert len([text for text in statements if "INSERT" in text]) == 17
    assert [each.message.text for each in receive(broker.consume(["a"], limit=1001), 1001)[1:]] == [
        str(number) for number in range(1000)
    ]


def test_jobs_of_several_tasks_and_queues_in_one_call_keep_their_order(world: SqliteWorld) -> None:
    broker = world.open()
    fields: list[dict[str, Any]] = [
        {"task": "t"},
        {"task": "u"},
        {"keep": 1.0},
        {"is_private": True},
        {"priority": 5},
    ]
    sent = [job("ab"[number // 2 % 2], enqueued=number, **fields[number // 3 % 5]) for number in range(100)]

    broker.send(sent)

    for queue in "ab":
        found = [each.message for each in receive(broker.consume([queue], limit=50), 50)]
        expected = [message for message in sent if message.queue == queue]
        assert found == sorted(expected, key=lambda message: -message.priority)


def test_neighbours_that_differ_in_one_field_keep_it(world: SqliteWorld) -> None:
    broker = world.open()
    past = now_ms() - 1000
    common: dict[str, Any] = {"task": "t", "content_type": "x", "keep": 3.0, "is_private": True, "enqueued": past}
    rare: dict[str, Any] = {"attempt": 2, "crashes": 1, "is_suspect": True, "error": "e", "unknown_since": past}
    rare |= {"expires": past + 3_600_000, "headers": {"h": 1}, "properties": {"reply_to": "r"}}
    sent: list[Message] = []

    for fields in (common, rare):
        messages = [job("a", **more) for name, value in fields.items() for more in ({}, {name: value})]
        broker.send(messages)
        sent += messages

    assert [each.message for each in receive(broker.consume(["a"], limit=100), len(sent))] == sent


def test_jobs_of_several_forms_that_share_a_commit_keep_their_order(world: SqliteWorld) -> None:
    broker = world.open()
    batches = [[job("a")], [job("a", headers={"h": 1})], [job("a"), job("a", error="e")], [job("a")]]
    ids = [message.id for batch in batches for message in batch]
    handovers = [group_commit.PendingWrite(NewJobs(batch, "")) for batch in batches]

    broker._engine._open().commits._waiting.extend(handovers[1:])
    broker._engine._open().commits.send(handovers[0])

    assert all(handover.is_over for handover in handovers)
    got = receive(broker.consume(["a"], limit=9), 5)
    assert [each.message.id for each in got] == ids


def test_a_forked_child_sends_and_leaves_the_parents_connections_alone(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a", b"before")])
    parents = broker._engine._open()

    code = in_fork(lambda: broker.send([job("a", b"child")]))

    assert code == 0
    broker.send([job("a", b"after")])
    assert broker._engine._open() is parents
    got = receive(broker.consume(["a"], limit=3), 3)
    assert [delivery.message.body for delivery in got] == [b"before", b"child", b"after"]


def test_a_fork_while_a_thread_is_sending_does_not_block_the_child(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a")])

    with (
        broker._engine._open().commits.turn,
        broker._engine._open().store.lending,
        broker._engine._open().store.fair_lock.mutex,
    ):
        code = in_fork(lambda: broker.send([job("a", b"child")]))

    assert code == 0
    assert broker.queues()[0].ready == 2


def test_a_child_that_is_forked_within_a_transaction_of_another_thread_can_write(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a")])
    store = broker._engine._open().store
    has_begun = threading.Event()

    def write() -> None:
        with store.write(store.connect(synchronous="NORMAL")):
            has_begun.set()
            time.sleep(0.3)

    with ThreadPoolExecutor(1) as threads:
        writing = threads.submit(write)
        assert has_begun.wait(20.0)
        code = in_fork(lambda: broker.send([job("a", b"child")]))
        writing.result()

    assert code == 0
    assert broker.queues()[0].ready == 2


def test_a_child_that_is_forked_within_a_single_send_of_another_thread_can_write(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a")])
    store = broker._engine._open().store
    has_begun = threading.Event()
    connection = store.connect(synchronous="NORMAL", is_hasty=True)

    def dawdle() -> str:
        has_begun.set()
        time.sleep(1.0)
        return "slow"

    connection.create_function("dawdle", 0, dawdle)
    statement = "INSERT INTO dibs_queues (name) VALUES (?), (dawdle())"
    with ThreadPoolExecutor(1) as threads:
        writing = threads.submit(store.run_alone, connection, statement, ["b"], size=0)
        assert has_begun.wait(20.0)
        code = in_fork(lambda: broker.send([job("a", b"child")]))
        writing.result()

    assert code == 0


def test_a_fork_waits_for_a_thread_that_reads(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a")])
    has_begun = threading.Event()
    ended: list[str] = []

    def read() -> None:
        with broker._engine._open().snapshot():
            has_begun.set()
            time.sleep(0.7)
            ended.append("read")

    with ThreadPoolExecutor(1) as threads:
        reading = threads.submit(read)
        assert has_begun.wait(20.0)
        code = in_fork(lambda: ended.remove("read"))
        reading.result()

    assert code == 0


@pytest.mark.parametrize(
    ("module", "held", "after_fork"), [(forking, "_halted", "_go_on"), (memory, "_held_for_fork", "_after_fork")]
)
def test_the_end_of_a_fork_releases_no_lock_of_the_next_fork(monkeypatch, module, held, after_fork):
    next_forks = threading.RLock()

    class FirstLock:
        def release(self):
            getattr(module, held).append(next_forks)

    monkeypatch.setattr(module, held, [FirstLock()])

    getattr(module, after_fork)()

    assert getattr(module, held) == [next_forks]


def test_a_fork_does_not_wait_for_a_thread_that_waits_for_another_program(world, monkeypatch):
    monkeypatch.setattr(forking, "_SOME_TIMEOUT", 0.0)
    monkeypatch.setattr(forking, "_LONG_TIMEOUT", 3600.0)
    broker = world.open()
    broker.send([job("a")])
    statements = []
    broker._engine._open().commits._connection.set_trace_callback(statements.append)
    with closing(sqlite3.connect(world.path, isolation_level=None)) as other, ThreadPoolExecutor(1) as threads:
        other.execute("BEGIN IMMEDIATE")
        waiting = threads.submit(broker.send, [job("a")])
        until(lambda: statements.count("BEGIN IMMEDIATE") == 3)  # the third try waits for the whole timeout

        assert in_fork(lambda: None) == 0

        assert not waiting.done()
        other.execute("ROLLBACK")
        waiting.result()


def test_a_child_that_closes_leaves_the_parents_connections_open(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a")])

    def close_in_child() -> None:
        parents = broker._engine._opened
        assert parents is not None
        broker.close()
        parents.commits._connection.execute("SELECT 1")  # raises if it was closed

    assert in_fork(close_in_child) == 0

    assert world.path.with_name("dibs.db-wal").exists()
    broker.send([job("a")])
    assert broker.queues()[0].ready == 2


@pytest.mark.parametrize("is_early", [True, False], ids=["used it before", "uses it now"])
def test_a_child_keeps_the_file_when_its_parent_ends(world: SqliteWorld, *, is_early: bool) -> None:
    script = f"""
broker.send([job("a")])
parent, end = os.pipe()
if not os.fork():
    os.close(end)
    if {is_early}:
        broker.send([job("a")])
    os.read(parent, 1)
    broker.send([job("a")])
    say("sent")
    os._exit(0)
"""
    with Process(world.url, script) as process:
        assert process.heard() == "sent"

    assert world.open().queues()[0].ready == 2 + is_early


def test_an_exit_handler_hands_over(world: SqliteWorld) -> None:
    script = """
import atexit
atexit.register(lambda: say(broker.send([job("a")])))
broker.send([job("a")])
"""
    with Process(world.url, script) as process:
        assert process.heard() == "None"

    assert world.open().queues()[0].ready == 2


def test_a_consumer_says_that_a_child_cannot_use_it(world: SqliteWorld) -> None:
    consumer = world.open().consume(["a"], limit=1)

    def misuse() -> None:
        with pytest.raises(DibsError, match="belongs to process"):
            consumer.receive(1)

    assert in_fork(misuse) == 0
    assert consumer.receive(1) == []


def test_what_was_confirmed_survives_the_producers_death(world: SqliteWorld) -> None:
    script = """
for number in range(100_000):
    broker.send([job("a", str(number).encode())])
    say(number)
"""
    for _ in range(3):
        with Process(world.url, script) as producer:
            confirmed = -1
            while confirmed < 50:
                confirmed = int(producer.heard())
            producer.kill()

        broker = world.open()
        got = receive(broker.consume(["a"], limit=100_000), 100_000, within=0.2)
        assert [int(delivery.message.body) for delivery in got][: confirmed + 1] == list(range(confirmed + 1))
        world.close()
        world.path.unlink()


def test_writers_of_several_processes_all_get_their_turns(world: SqliteWorld) -> None:
    script = "for _ in range(100): broker.send([job('a')])"
    processes = [Process(world.url, script) for _ in range(4)]
    try:
        assert [process.end() for process in processes] == [0] * 4
    finally:
        for process in processes:
            process.kill()
            process.__exit__(None, None, None)

    assert world.open().queues()[0].ready == 400


@pytest.mark.parametrize("isolation", ["DEFERRED", None])
def test_jobs_in_the_callers_transaction_share_its_fate(world: SqliteWorld, isolation: None) -> None:
    broker = world.open()
    broker.send([job("other")])
    connection = sqlite3.connect(world.path, isolation_level=isolation)
    connection.execute("CREATE TABLE orders (name)")
    connection.commit()
    for ends in (connection.rollback, connection.commit):
        if isolation is None:
            connection.execute("BEGIN")
        connection.execute("INSERT INTO orders VALUES ('one')")
        broker.send_in(connection, [job("a", ends.__name__.encode())])
        ends()
    connection.close()

    got = receive(broker.consume(["a"], limit=2), 2, within=0.3)
    assert [delivery.message.body for delivery in got] == [b"commit"]


def test_a_job_in_the_callers_transaction_is_noticed_though_nobody_is_woken(world: SqliteWorld) -> None:
    broker = world.open()
    consumer = broker.consume(["a"], limit=1)
    assert consumer.receive(1) == []
    connection = sqlite3.connect(world.path)

    broker.send_in(connection, [job("a")])
    connection.commit()
    connection.close()

    assert consumer.timeout() <= 1.0
    assert len(receive(consumer, 1)) == 1


def test_an_app_enqueues_in_a_transaction_that_holds_the_write_lock_already(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path / 'shop.db'}?share=1"
    Dibs(url).broker.declare([])  # as an earlier process did
    app = Dibs(url, handover_timeout=0.5)
    task = app.task(name="invoice")(lambda: None)
    connection = sqlite3.connect(tmp_path / "shop.db")
    connection.execute("CREATE TABLE orders (id TEXT)")

    with connection:
        connection.execute("INSERT INTO orders VALUES ('one')")
        app.enqueue_in(connection, [task.prepare()])

    connection.close()
    assert [info.ready for info in app.broker.queues()] == [1]
    app.close()


def test_a_taken_id_leaves_the_callers_transaction_as_it_was(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a", id="taken")])
    connection = sqlite3.connect(world.path)
    connection.row_factory = lambda cursor, row: {"a": row}
    connection.execute("INSERT INTO dibs_queues (name) VALUES ('mine')")

    with pytest.raises(JobExists):
        broker.send_in(connection, [job("a", id="new"), job("a", id="taken")])

    assert connection.in_transaction
    connection.commit()
    connection.close()
    assert [(queue.name, queue.ready) for queue in broker.queues()] == [("a", 1), ("mine", 0)]


def test_the_callers_connection_must_lead_to_the_same_file_and_not_commit_by_itself(
    world: SqliteWorld, tmp_path: Path
) -> None:
    broker = world.open()
    for place in (":memory:", str(tmp_path / "other.db")):
        connection = sqlite3.connect(place)
        with pytest.raises(UsageError, match="same file"):
            broker.send_in(connection, [job("a")])
        connection.close()
    connection = sqlite3.connect(world.path, isolation_level=None)

    with pytest.raises(UsageError, match="BEGIN"):
        broker.send_in(connection, [job("a")])

    connection.close()


def test_a_newer_schema_is_refused_in_the_callers_transaction_too(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a")])
    connection = sqlite3.connect(world.path)
    connection.execute("UPDATE dibs_meta SET version = version + 1, oldest = oldest + 1")
    connection.commit()

    with pytest.raises(StoreUnusable, match=f"version {SCHEMA_VERSION + 1}"):
        broker.send_in(connection, [job("a")])

    assert not connection.in_transaction
    connection.close()


def test_while_a_job_is_brought_to_the_disk_others_write_and_a_worker_begins_it(
    world: SqliteWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    broker, other = world.open(), world.open(handover_timeout=0.5)
    consumer = other.consume(["a"], limit=5)
    got: list[str] = []

    def look(_: int) -> None:
        monkeypatch.undo()
        other.send([job("a")])
        got.extend(delivery.message.id for delivery in receive(consumer, 2))

    for ids in (["alone"], ["with", "others"]):
        got.clear()
        monkeypatch.setattr(files, "_sync", look)
        broker.send([job("a", id=each) for each in ids])
        assert ids[0] in got


@pytest.mark.parametrize(("where", "behind"), [(Checkpoints, "count"), (files, "_sync")], ids=["commit", "sync"])
def test_what_another_thread_stored_before_it_was_interrupted_is_not_stored_again(
    world: SqliteWorld, monkeypatch: pytest.MonkeyPatch, where: object, behind: str
) -> None:
    broker = world.open()
    broker.send([job("a")])
    commits = broker._engine._open().commits
    ended: list[str] = []

    def interrupt(*_: object) -> None:
        monkeypatch.undo()
        raise KeyboardInterrupt

    def send() -> None:
        try:
            broker.send([job("a")])
            ended.append("stored")
        except BaseException as error:  # noqa: BLE001
            ended.append(type(error).__name__)

    monkeypatch.setattr(where, behind, interrupt)
    threads = [threading.Thread(target=send) for _ in range(3)]
    with commits.turn:
        for thread in threads:
            thread.start()
        until(lambda: len(commits._waiting) == 3)
    for thread in threads:
        thread.join()

    assert sorted(ended) == ["KeyboardInterrupt", "stored", "stored"]
    assert broker.queues()[0].ready == 4


def test_who_is_interrupted_while_another_thread_stores_has_handed_nothing_over(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a")])
    commits = broker._engine._open().commits
    ended: list[str] = []

    def send() -> None:
        try:
            broker.send([job("a")])
        except KeyboardInterrupt:
            ended.append("interrupted")

    thread = threading.Thread(target=send)
    with commits.turn:
        thread.start()
        until(lambda: len(commits._waiting) == 1)
        ctypes.pythonapi.PyThreadState_SetAsyncExc(
            ctypes.c_ulong(thread.ident or 0), ctypes.py_object(KeyboardInterrupt)
        )
        thread.join()
    broker.send([job("a")])

    assert ended == ["interrupted"]
    assert broker.queues()[0].ready == 2


def test_who_hands_over_is_told_when_the_disk_failed(world: SqliteWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    broker = world.open()

    def fail(_: int) -> None:  # no disk here refuses to sync
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(files, "_sync", fail)

    for ids in (["doubtful"], ["doubtful 2", "as well"]):
        with pytest.raises(HandoverUncertain, match=r"disk .* failed .*Input/output error") as doubt:
            broker.send([job("a", id=each) for each in ids])
        assert doubt.value.ids == tuple(ids)


def test_nothing_is_confirmed_until_all_that_a_failed_sync_left_out_was_written_again(
    world: SqliteWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    broker = world.open()
    broker.send([job("a")])
    wal = Path(f"{world.path}-wal")
    written: list[int] = []

    def sync(_: int) -> None:
        written.append(wal.stat().st_mtime_ns)
        time.sleep(0.02)  # longer than a tick of the file system's clock
        if len(written) in {1, 2, 4}:
            raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(files, "_sync", sync)

    with pytest.raises(HandoverUncertain):
        broker.send([job("a")])
    broker.send([job("a")])
    broker.send([job("a")])

    assert len(written) == 5
    assert written == sorted(set(written))


def test_a_commit_that_fails_behind_its_last_write_leaves_a_doubt_and_says_so(
    world: SqliteWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    broker = world.open()
    broker.send([job("a")])

    def fail(*_: object, **__: object) -> None:  # no disk here refuses to sync
        with translated(world.path):
            error = sqlite3.OperationalError("disk I/O error")
            error.sqlite_errorcode = sqlite3.SQLITE_IOERR_FSYNC
            raise error

    @contextmanager
    def write(*_: object, **__: object) -> Iterator[None]:
        yield
        fail()

    monkeypatch.setattr(broker._engine._open().store, "write", write)
    monkeypatch.setattr(broker._engine._open().store, "run_alone", fail)

    for ids in (["doubtful"], ["doubtful", "as well"]):
        with pytest.raises(HandoverUncertain, match="may or may not be stored") as doubt:
            broker.send([job("a", id=each) for each in ids])
        assert doubt.value.ids == tuple(ids)
