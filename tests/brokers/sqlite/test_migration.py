"""Bringing a file of an older version to this one: nothing is lost, whatever happens in between."""

from __future__ import annotations

import resource
import sqlite3
import stat
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from dibs.brokers.sqlite.storage import migration
from dibs.brokers.sqlite.storage.store import Store
from dibs.brokers.tables.schema import SCHEMA_VERSION
from dibs.errors import StoreGone, StoreUnusable
from dibs.model.message import DEFAULT_KEEP, now_ms
from dibs.outcome import Done
from tests.conformance.asking import status
from tests.support.waiting import job, receive
from tests.support.worlds_sqlite import Process, SqliteWorld

#: What each version's jobs are inserted by.
_ADD = {
    1: """
        INSERT INTO dibs_jobs (seq, id, queue, state, priority, due, receipt, attempt, crashes, suspect, enqueued,
                               task, error, reason, death_error, died, worker, body)
        VALUES (?, ?, 'a', ?, 4, ?, ?, ?, 0, 0, 1000, 't', ?, ?, ?, ?, ?, ?)""",
    2: """
        INSERT INTO dibs_jobs (seq, id, queue, state, priority, due, receipt, attempt, crashes, suspect, enqueued,
                               task, error, reason, death_error, ended, worker, body, keep, private)
        VALUES (?, ?, 'a', ?, 4, ?, ?, ?, 0, 0, 1000, 't', ?, ?, ?, ?, ?, ?, 86400000, 0)""",
}
_DUE = now_ms() + 3_600_000


@pytest.fixture(params=[1, 2])
def older(request: pytest.FixtureRequest) -> int:
    """The version of the file."""
    return int(request.param)


@pytest.fixture
def world(tmp_path: Path, older: int) -> Iterator[SqliteWorld]:
    """A file of an older version with a job in each of the four states that both had."""
    made = SqliteWorld(tmp_path)
    with closing(sqlite3.connect(made.path)) as connection:
        connection.execute("PRAGMA journal_mode = WAL")
        connection.executescript(Path(__file__).with_name(f"sqlite_version_{older}.sql").read_text())
        connection.execute("INSERT INTO dibs_queues (name) VALUES ('a')")
        connection.execute("INSERT INTO dibs_workers VALUES (7, 0, 'host', 1, 'earlier', 1, '1:1', '[\"a\"]')")
        connection.executemany(
            _ADD[older],
            [
                (3, "ready", 0, None, None, 2, "once", None, None, None, None, b"1"),
                (5, "delayed", 1, _DUE, None, 1, None, None, None, None, None, b"2" * 90_000),
                (6, "running", 2, None, 7 << 40 | 1, 1, None, None, None, None, None, b"3"),
                (9, "dead", 3, None, None, 3, "twice", "failed", "boom", 2000, "host:1", b"x" * 90_000),
            ],
        )
        connection.commit()
    yield made
    made.close()


def version(path: Path) -> int:
    """Return the version of the schema that a file says it has."""
    with closing(sqlite3.connect(path)) as connection:
        return int(connection.execute("SELECT version FROM dibs_meta").fetchone()[0])


def refill(world: SqliteWorld, older: int, count: int) -> None:
    """Put that many more jobs of 4 KiB into the old file."""
    with closing(sqlite3.connect(world.path)) as connection, connection:
        connection.executemany(
            _ADD[older],
            [(None, f"more-{number}", 0, None, None, 1, *[None] * 5, bytes(4096)) for number in range(count)],
        )


def test_jobs_in_each_state_are_there_after_it_as_before(world: SqliteWorld) -> None:
    broker = world.open()

    states = {name: status(broker, name) for name in ("ready", "delayed", "running", "dead")}

    assert states == {name: name for name in states}
    (letter,) = broker.dead("a", limit=2)
    assert (letter.message.id, letter.message.body) == ("dead", b"x" * 90_000)
    assert (letter.reason, letter.error, letter.died, letter.worker) == ("failed", "boom", 2000, "host:1")
    delayed = broker.ledger.job("delayed")
    assert delayed is not None
    assert (delayed.due, delayed.enqueued, delayed.task) == (_DUE, 1000, "t")
    assert delayed.body == b"2" * 90_000


def test_what_waited_runs_and_what_ran_goes_to_another_worker(world: SqliteWorld) -> None:
    broker = world.open()
    consumer = broker.consume(["a"], limit=5)

    got = {delivery.message.id: delivery for delivery in receive(consumer, 2)}

    assert set(got) == {"ready", "running"}
    assert (got["ready"].message.attempt, got["ready"].message.error, got["ready"].returns) == (2, "once", 0)
    assert (got["running"].message.attempt, got["running"].returns) == (1, 1)
    assert got["ready"].message.keep == DEFAULT_KEEP
    consumer.settle([(delivery, Done(b"1")) for delivery in got.values()])
    assert (status(broker, "ready"), status(broker, "running")) == ("done", "done")


def test_new_jobs_come_behind_the_old_ones_and_new_workers_get_new_ids(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a", b"new")])
    consumer = broker.consume(["a"], limit=5)

    got = receive(consumer, 3)

    assert [delivery.message.body for delivery in got] == [b"1", b"3", b"new"]
    assert consumer._session._worker.id > 7


def test_a_copy_of_the_file_as_it_was_is_kept_for_its_owner_alone(world: SqliteWorld, older: int) -> None:
    world.open().queues()

    assert version(world.path) == SCHEMA_VERSION
    assert version(migration.copy_of(world.path, older)) == older
    assert stat.S_IMODE(migration.copy_of(world.path, older).stat().st_mode) == 0o600
    with closing(sqlite3.connect(migration.copy_of(world.path, older))) as connection:
        assert connection.execute("PRAGMA integrity_check").fetchone() == ("ok",)
        assert connection.execute("SELECT id FROM dibs_jobs ORDER BY seq").fetchall() == [
            ("ready",),
            ("delayed",),
            ("running",),
            ("dead",),
        ]
    assert [path.name for path in world.path.parent.glob("*.part")] == []


def test_the_new_tables_are_those_of_a_new_file(world: SqliteWorld, tmp_path: Path) -> None:
    world.open().queues()
    fresh = SqliteWorld(tmp_path / "fresh")
    fresh.path.parent.mkdir()
    fresh.open().queues()

    def schema(path: Path) -> list[tuple[str, str]]:
        with closing(sqlite3.connect(path)) as connection:
            return sorted(connection.execute("SELECT name, sql FROM sqlite_schema WHERE sql IS NOT NULL"))

    assert schema(world.path) == schema(fresh.path)
    with closing(sqlite3.connect(world.path)) as connection:
        assert connection.execute("PRAGMA integrity_check").fetchone() == ("ok",)
    fresh.close()


def test_a_process_of_the_old_version_is_told_and_changes_nothing(
    world: SqliteWorld, older: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patched:
        patched.setattr("dibs.brokers.sqlite.storage.store.SCHEMA_VERSION", older)
        patched.setattr(migration, "OLDER", ())
        patched.setattr("dibs.brokers.tables.schema.ADDITIONS", {})
        old = Store(world.path, timeout=5.0, may_create=False, may_share=False, is_checked=True)
        connection = old.connect(synchronous="FULL")
        with old.write(connection):
            connection.execute("UPDATE dibs_queues SET name = name")

        patched.undo()
        world.open().queues()
        patched.setattr("dibs.brokers.sqlite.storage.store.SCHEMA_VERSION", older)

        with pytest.raises(StoreGone, match=f"changed to schema version {SCHEMA_VERSION}"), old.write(connection):
            connection.execute("UPDATE dibs_queues SET name = 'b'")
    old.close()
    assert [queue.name for queue in world.open().queues()] == ["a"]


def test_many_that_open_the_file_at_once_migrate_it_once(world: SqliteWorld, older: int) -> None:
    refill(world, older, 2000)
    script = "sys.stdin.readline(); broker.queues(); say(broker.ledger.job('ready').status)"
    with ExitStack() as stack:
        processes = [stack.enter_context(Process(world.url, script)) for _ in range(4)]
        for process in processes:
            process.tell("go\n")
        assert [process.heard() for process in processes] == ["ready"] * 4

    assert version(world.path) == SCHEMA_VERSION
    assert version(migration.copy_of(world.path, older)) == older
    assert world.open().queues()[0].ready == 2001


@pytest.mark.parametrize("step", ["copied", "moved", "brought"])
def test_who_is_killed_in_the_middle_leaves_the_old_file_and_the_next_one_migrates_it(
    world: SqliteWorld, older: int, step: str
) -> None:
    place = {"copied": "_MOVE_AWAY", "moved": "_BRING", "brought": "_BRING"}[step] + f"[{older}]"
    script = f"""
from dibs.brokers.sqlite.storage import migration
statements = migration.{place}
class Killing:
    def __iter__(self):
        if {step == "brought"}:
            yield from statements
        os.kill(os.getpid(), signal.SIGKILL)
migration.{place} = Killing()
broker.queues()
"""
    with Process(world.url, script) as process:
        assert process.end() == -9

    assert version(world.path) == older
    assert version(migration.copy_of(world.path, older)) == older
    assert status(world.open(), "ready") == "ready"
    assert version(world.path) == SCHEMA_VERSION


def test_a_full_disk_is_told_and_nothing_is_changed(world: SqliteWorld, older: int) -> None:
    refill(world, older, 500)
    script = f"""
import resource
resource.setrlimit(resource.RLIMIT_FSIZE, ({1024 * 1024}, resource.RLIM_INFINITY))
signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
try:
    broker.queues()
except Exception as error:
    say(type(error).__name__)
    say(str(error))
"""
    with Process(world.url, script) as process:
        assert process.heard() == "StoreUnusable"
        assert "nothing was stored" in process.heard()

    assert resource.getrlimit(resource.RLIMIT_FSIZE)[0] == resource.RLIM_INFINITY
    assert version(world.path) == older
    assert list(world.path.parent.glob("*.v[0-9]*")) == []
    assert status(world.open(), "ready") == "ready"


def test_a_file_of_no_version_that_is_known_is_refused(world: SqliteWorld) -> None:
    with closing(sqlite3.connect(world.path)) as connection, connection:
        connection.execute("UPDATE dibs_meta SET version = 0")

    with pytest.raises(StoreUnusable, match="version 0"):
        world.open().queues()
