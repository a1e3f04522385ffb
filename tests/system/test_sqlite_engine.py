"""The parts of the SQLite engine that rest on locks, wake-ups and syncs work on each system."""

import os
import sqlite3
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

from dibs.brokers import connect
from dibs.brokers.sqlite import results
from dibs.brokers.sqlite.storage import fair_lock, migration
from dibs.outcome import Done
from dibs.system.fifos import REPORTS_DEATHS
from dibs.system.polling import is_readable
from tests.support.waiting import TIMEOUT, job, receive, until

WORKER = """
import pathlib
from dibs.brokers import connect
os.chdir(sys.argv[1])
consumer = connect("sqlite:///jobs.db").consume(["a"], limit=1)
assert consumer.receive(1)
"""


@pytest.fixture
def folder(tmp_path, monkeypatch):
    folder = tmp_path / "é 日本 100%41#"
    folder.mkdir()
    monkeypatch.chdir(folder)
    return folder


@pytest.fixture
def open_broker(folder):
    with ExitStack() as stack:
        yield lambda: stack.enter_context(closing(connect("sqlite:///jobs.db")))


def test_closing_leaves_neither_a_wal_nor_a_workers_files_nor_an_open_file(open_broker, folder):
    broker = open_broker()
    broker.send([message := job("a")])
    broker.ledger.watch(message.id, is_ours=True)
    broker.consume(["a"], limit=1)

    broker.close()

    assert sorted(path.name for path in folder.iterdir()) == ["jobs.db", "jobs.db-run"]
    assert list(folder.glob("*/1.*")) == []
    for path in [folder / "jobs.db", *folder.glob("*/*")]:
        path.unlink()


def test_a_killed_workers_job_moves_and_a_living_ones_does_not(open_broker, folder, start):
    broker = open_broker()
    broker.send([message := job("a")])
    worker = start(WORKER, folder)
    consumer = broker.consume(["a"], limit=1)
    assert consumer.receive(1) == []
    # A job must move within a second. If the system reports no death, only the next check finds it.
    assert REPORTS_DEATHS or consumer.timeout() <= 0.25

    worker.kill()

    assert [(each.message.id, each.returns) for each in receive(consumer, 1)] == [(message.id, 1)]
    assert list(folder.glob("*/1.*")) == []


def test_an_enqueue_wakes_an_idle_worker(open_broker):
    consumer = open_broker().consume(["a"], limit=1)
    assert consumer.receive(1) == []
    assert not is_readable(consumer, 0)

    open_broker().send([job("a")])

    assert is_readable(consumer, TIMEOUT)


def test_the_end_of_a_job_wakes_each_of_its_waiters(open_broker, folder, monkeypatch):
    monkeypatch.setattr(results, "_POLL_EVERY", 3600.0)
    broker = open_broker()
    broker.send([message := job("a")])
    consumer = broker.consume(["a"], limit=1)
    (held,) = receive(consumer, 1)
    futures = [open_broker().ledger.watch(message.id, is_ours=True) for _ in range(2)]

    consumer.settle([(held, Done(b"42"))])

    assert [future.result(TIMEOUT).result for future in futures] == [b"42", b"42"]
    assert sorted(path.name for path in folder.glob("*/waiting.?")) == ["waiting.0", "waiting.1"]


def test_a_waiting_writer_gets_the_next_turn(folder, monkeypatch):
    monkeypatch.setattr(fair_lock, "_TIMEOUT", 3600.0)
    order = []

    def write(lock, name):
        with lock.turn(time.monotonic() + 3600):
            order.append(name)

    with closing(fair_lock.FairLock(folder)) as first, closing(fair_lock.FairLock(folder)) as second:
        with ThreadPoolExecutor() as threads, first.turn(time.monotonic() + 3600):
            threads.submit(write, second, "second")
            until(lambda: second._waiting is not None)
            order.append("first")
        write(first, "first again")

    assert order == ["first", "second", "first again"]


def test_the_copy_before_a_migration_replaces_an_earlier_one(folder):
    (folder / "copy").write_bytes(b"earlier")
    with closing(sqlite3.connect("jobs.db")) as reader:
        reader.execute("CREATE TABLE kept (a)")

        migration._keep_copy(reader, folder / "jobs.db", folder / "copy")

    assert b"CREATE TABLE kept" in (folder / "copy").read_bytes()


if sys.platform == "darwin":
    import fcntl

    def test_an_enqueue_empties_the_drives_cache(open_broker, folder, monkeypatch):
        broker, calls = open_broker(), []
        broker.send([job("a")])
        monkeypatch.setattr(fcntl, "fcntl", lambda file, command: calls.append((os.fstat(file).st_ino, command)))

        broker.send([job("a")])

        assert calls == [((folder / "jobs.db-wal").stat().st_ino, fcntl.F_FULLFSYNC)]
        with broker._engine.snapshot() as connection:
            assert connection.execute("PRAGMA fullfsync").fetchone() == (1,)
