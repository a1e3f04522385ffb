"""A database file that breaks under producers and workers: clear errors, nothing lost, work goes on when mended."""

import os
import re
import resource
import shlex
import shutil
import signal
import sqlite3
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from pathlib import Path

import pytest

from dibs.brokers.sql.broker import SqlBroker
from dibs.brokers.tables.schema import SCHEMA_VERSION
from dibs.errors import BrokerBusy, BrokerError, StoreGone
from dibs.model.message import Message
from tests.crash.conftest import Stage
from tests.support.rooted import as_root
from tests.support.waiting import until
from tests.support.workers import Worker
from tests.support.worlds_sqlite import Process, SqliteWorld

#: A user to whom read-only means something, where root runs the tests.
NOBODY = 65534


class SqliteStage(Stage):
    """A stage whose broker is a file that the test breaks."""

    world: SqliteWorld

    def message(self, name: str, *args: object) -> Message:
        """Return a call of one of `tests/crash/tasks.py`, not handed over yet."""
        return self.app.get_task(f"tests.crash.tasks.{name}").prepare(*args).message

    def producer(self) -> SqlBroker:
        """Return a broker that does not wait for long, as another process would have."""
        return self.world.open(namespace=self.namespace, handover_timeout=1.0)

    def hold(self, worker: Worker) -> Path:
        """Give the worker a job that runs until the file which is returned is made."""
        gate = self.directory / "gate"
        self.enqueue("wait_for_file", "held", str(gate))
        until(lambda: any(event.key == "held" for event in self.events("start")))
        return gate

    def assert_done_once(self, keys: set[str]) -> None:
        """Wait until these jobs have ended and nothing is left; assert that none ran twice and the file is whole."""
        until(lambda: {event.key for event in self.events("end")} >= keys, within=60.0)
        until(lambda: self.ask("SELECT count(*) FROM dibs_jobs WHERE state < 4") == "0")
        assert sorted(event.key for event in self.events("start")) == sorted(keys)
        assert self.ask("PRAGMA integrity_check") == "ok"

    def ask(self, statement: str) -> str:
        """Return what the database answers another process: this one may have lost sight of it."""
        script = f"import sqlite3; connection = sqlite3.connect({str(self.world.path)!r})\n"
        script += f"print(connection.execute({statement!r}).fetchone()[0])"
        command = [sys.executable, "-c", script]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()


@contextmanager
def made_stage(directory: Path) -> Iterator[SqliteStage]:
    world = SqliteWorld(directory)
    with ExitStack() as stack:
        made = SqliteStage(world, directory / "stage", stack)
        made.directory.mkdir()
        yield made
        made.app.close()
        world.close()


@pytest.fixture
def stage(tmp_path: Path) -> Iterator[SqliteStage]:
    """A stage on SQLite."""
    with made_stage(tmp_path) as made:
        yield made


@contextmanager
def no_more_space(stage: SqliteStage, worker: Worker) -> Iterator[str]:
    """Forbid producer and worker by a limit of the system to make the WAL any longer."""
    size = wal(stage).stat().st_size
    limits = {pid: resource.prlimit(pid, resource.RLIMIT_FSIZE) for pid in (os.getpid(), worker.pid)}
    for pid, (_, hard) in limits.items():
        resource.prlimit(pid, resource.RLIMIT_FSIZE, (size, hard))
    try:
        yield "reports an error .*nothing was stored. Check the free space"
    finally:
        for pid, limit in limits.items():
            resource.prlimit(pid, resource.RLIMIT_FSIZE, limit)


@contextmanager
def locked(stage: SqliteStage, worker: Worker) -> Iterator[str]:
    """Have another program hold the write lock."""
    script = f"connection = __import__('sqlite3').connect({str(stage.world.path)!r}, isolation_level=None)\n"
    script += "connection.execute('BEGIN IMMEDIATE'); say('locked'); sys.stdin.read()"
    with Process(stage.world.url, script) as program:
        assert program.heard() == "locked"
        yield f"locked by process {program.pid} for"


@contextmanager
def stopped_inside(stage: SqliteStage, worker: Worker) -> Iterator[str]:
    """Stop a producer between the first and the last statement of its transaction."""
    script = f"""
import dibs.brokers
broker = dibs.brokers.connect({stage.world.url!r}, namespace={stage.namespace!r})
broker.queues()
stop = lambda statement: os.kill(os.getpid(), signal.SIGSTOP) if statement == "COMMIT" else None
broker._engine._open().commits._connection.set_trace_callback(stop)
say("ready")
broker.send([job("unconsumed")])
"""
    with Process(stage.world.url, script) as program:
        assert program.heard() == "ready"
        os.waitpid(program.pid, os.WUNTRACED)
        yield f"locked by process {program.pid} for .*resume or end it"
        program.go_on()
        assert program.end() == 0
    assert stage.app.broker.purge("unconsumed", state="ready") == 1  # it was stored after all


@contextmanager
def damaged(stage: SqliteStage, worker: Worker) -> Iterator[str]:
    """Overwrite all but the first page."""
    with closing(sqlite3.connect(stage.world.path)) as connection:
        connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    with stage.world.path.open("r+b") as file:
        whole = file.read()
        file.seek(4096)
        file.write(b"\xde\xad" * ((len(whole) - 4096) // 2))
        file.flush()
        yield "is damaged .*restore a backup"
        file.seek(0)
        file.write(whole)


Fault = Callable[[SqliteStage, Worker], AbstractContextManager[str]]


def wal(stage: SqliteStage) -> Path:
    """Return where the WAL is."""
    return Path(f"{stage.world.path}-wal")


def assert_survived(stage: SqliteStage, fault: Fault) -> None:
    """Make a fault, see it told clearly, mend it, and see all jobs done once."""
    worker = stage.worker("-p", "1")
    gate = stage.hold(worker)
    stage.enqueue("work", "before")
    producer = stage.producer()

    with fault(stage, worker) as text:
        with pytest.raises(BrokerError, match=text):
            producer.send([stage.message("work", "refused")])
        gate.touch()  # what comes of that job can't be recorded now
        until(lambda: "the broker refuses" in worker.log)

    def is_stored():
        with suppress(BrokerBusy):  # the worker may hold the lock for longer than this producer waits
            producer.send([stage.message("work", "after")])
            return True
        return False

    until(is_stored)

    stage.assert_done_once({"held", "before", "after"})
    lines = [line for line in worker.log.splitlines() if not re.search("worker ready|disk is nearly full", line)]
    assert lines
    assert len(lines) <= 10, worker.log
    for line in lines:
        assert "the broker refuses; trying again in" in line
        assert re.search(text, line)


@pytest.mark.parametrize("fault", [no_more_space, locked, stopped_inside, damaged])
def test_what_ended_under_a_fault_is_recorded_when_it_is_mended(stage: SqliteStage, fault: Fault) -> None:
    assert_survived(stage, fault)


def test_a_full_disk_is_survived(tmp_path: Path) -> None:
    instead = "the limit of a file's size, tested above, has to stand for a full disk"
    options = f"size=3m,uid={os.getuid()},mode=0700"
    as_root("mount", "-t", "tmpfs", "-o", options, "dibs-test", str(tmp_path), otherwise=instead)

    @contextmanager
    def full(stage: SqliteStage, worker: Worker) -> Iterator[str]:
        Path(f"{stage.world.path}-run/ballast").unlink()  # with it, the worker would go on
        ballast = tmp_path / "ballast"
        with ballast.open("wb", buffering=0) as file, suppress(OSError):
            while True:
                file.write(bytes(4096))
        yield "is full: nothing was stored. Free some space"
        ballast.unlink()

    try:
        with made_stage(tmp_path) as stage:
            assert_survived(stage, full)
    finally:
        as_root("umount", "--lazy", str(tmp_path), otherwise=instead)


def test_a_file_that_became_read_only_is_told_to_new_programs_and_used_by_old_ones() -> None:
    with tempfile.TemporaryDirectory() as directory, made_stage(Path(directory)) as stage:
        Path(directory).chmod(0o777)
        stage.worker("-p", "1")
        stage.enqueue("work", "before")  # opens it
        stage.world.path.chmod(0o444)
        if os.getuid() == 0:
            for path in Path(directory).rglob("*"):
                os.chown(path, NOBODY, NOBODY)

        ran = as_nobody("send", "plain", "refused", "--url", stage.world.url)
        stage.enqueue("work", "by one that has it open")

        assert (ran.returncode, ran.stderr.count("\n")) == (1, 1), ran.stderr
        assert "can't be written" in ran.stderr
        assert "needs write access to the file" in ran.stderr
        stage.world.path.chmod(0o644)
        stage.assert_done_once({"before", "by one that has it open"})


def as_nobody(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Run a command of dibs', not as root."""
    script = (
        "import os, sys\nfrom dibs.cli.main import main\n"
        "import locale, shutil, dibs.brokers.sql.broker, dibs.brokers.sqlite.engine\n"  # before it loses its rights
        f"if os.getuid() == 0: os.setuid({NOBODY})\n"
        f"sys.exit(main({list(arguments)!r}))"
    )
    return subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, check=False, cwd=Path(__file__).parents[2]
    )


def test_a_worker_that_was_overtaken_by_a_migration_ends_and_loses_nothing(stage: SqliteStage) -> None:
    busy, idle = stage.worker("-p", "1"), stage.worker("-p", "1")
    gate = stage.hold(busy)
    stage.enqueue("work", "before")
    until(lambda: len(stage.events("end")) == 1)

    with closing(sqlite3.connect(stage.world.path)) as connection, connection:
        connection.execute("UPDATE dibs_meta SET version = version + 1, oldest = oldest + 1")
    with pytest.raises(
        StoreGone, match=rf"changed to schema version {SCHEMA_VERSION + 1} while it was open.*Restart it"
    ):
        stage.enqueue("work", "refused")
    gate.touch()

    for worker in (busy, idle):
        assert_ended_once_and_for_all(worker, f"changed to schema version {SCHEMA_VERSION + 1}")
    with closing(sqlite3.connect(stage.world.path)) as connection, connection:
        connection.execute(
            "UPDATE dibs_meta SET version = version - 1, oldest = oldest - 1"
        )  # as the new version's workers would find it
    stage.worker("-p", "1")
    stage.enqueue("work", "after")
    until(lambda: {event.key for event in stage.events("end")} == {"held", "before", "after"})
    assert stage.ask("PRAGMA integrity_check") == "ok"


def assert_ended_once_and_for_all(worker: Worker, text: str) -> None:
    """Assert that the worker ended by itself with one line that says why."""
    assert worker.wait() == 1
    assert worker.log.count(text) == 1, worker.log
    assert "Traceback" not in worker.log
    assert "trying again" not in worker.log


def test_removing_the_wal_ends_all_who_have_it_open_and_loses_nothing(stage: SqliteStage) -> None:
    worker = stage.worker("-p", "1", "-q", "left")
    stage.app.enqueue_many([stage.app.get_task("tests.crash.tasks.work").prepare(str(n)) for n in range(500)])
    assert wal(stage).stat().st_size > 100_000

    wal(stage).unlink()
    Path(f"{stage.world.path}-shm").unlink()
    with pytest.raises(StoreGone, match=r"-wal was removed .*nothing was stored. Restart"):
        stage.enqueue("work", "refused")

    assert_ended_once_and_for_all(worker, "was removed")
    stage.worker("-p", "1")
    stage.assert_done_once({str(number) for number in range(500)})


def test_a_file_that_was_replaced_by_its_backup_is_worked_on(stage: SqliteStage) -> None:
    worker = stage.worker("-p", "1", "-q", "left")
    stage.enqueue("work", "in the backup")
    backup = stage.directory / "backup.db"
    with closing(sqlite3.connect(stage.world.path)) as connection, closing(sqlite3.connect(backup)) as copy:
        connection.backup(copy)

    backup.rename(stage.world.path)

    with pytest.raises(StoreGone, match=r"removed or replaced.*nothing was stored"):
        stage.enqueue("work", "refused")
    assert_ended_once_and_for_all(worker, "removed or replaced")
    stage.enqueue("work", "after")
    stage.worker("-p", "1")
    stage.assert_done_once({"in the backup", "after"})


def copy_online(source: Path, target: Path) -> None:
    """Back up or restore with SQLite's own means."""
    with closing(sqlite3.connect(source)) as connection, closing(sqlite3.connect(target)) as copy:
        connection.backup(copy)


def test_a_worker_that_a_restore_has_removed_ends_and_names_the_restore(stage: SqliteStage) -> None:
    stage.enqueue("work", "in the backup")
    copy_online(stage.world.path, stage.directory / "backup.db")
    worker = stage.worker("-p", "1", "-q", "left")

    copy_online(stage.directory / "backup.db", stage.world.path)
    stage.worker("-p", "1")

    assert_ended_once_and_for_all(worker, "a backup is restored")
    stage.assert_done_once({"in the backup"})


def test_a_job_that_was_claimed_after_a_restore_outlives_its_worker(stage: SqliteStage) -> None:
    stage.enqueue("work", "claimed")
    copy_online(stage.world.path, stage.directory / "backup.db")
    script = f"""
consumer = connect({stage.world.url!r}, namespace={stage.namespace!r}).consume(["default"], limit=1)
consumer.receive(0)
consumer._session._worker._next_check += 60
say("joined"); input(); say(len(consumer.receive(1))); input()
"""
    with Process(stage.world.url, script) as doomed:
        assert doomed.heard() == "joined"
        copy_online(stage.directory / "backup.db", stage.world.path)
        doomed.tell("\n")
        assert doomed.heard() == "1"
        other = stage.producer().consume(["default"], limit=1)
        assert other.receive(1) == []  # its holder lives

    stage.worker("-p", "1")

    stage.assert_done_once({"claimed"})


def test_a_job_that_a_restore_brings_back_as_running_runs_again(stage: SqliteStage) -> None:
    worker = stage.worker("-p", "1")
    gate = stage.hold(worker)
    copy_online(stage.world.path, stage.directory / "backup.db")
    gate.touch()
    until(lambda: stage.ask("SELECT count(*) FROM dibs_jobs WHERE state < 4") == "0")

    copy_online(stage.directory / "backup.db", stage.world.path)

    stage.wait_for("end", 2)
    assert "as after a restore" in worker.log


def test_a_producer_that_archived_its_folder_is_told_the_cause(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    world = SqliteWorld(tmp_path / "data")
    script = f"""
broker.send([job("a")])
__import__("shutil").make_archive({str(tmp_path / "backup")!r}, "tar", {str(world.path.parent)!r})
say("archived"); input()
try:
    broker.send([job("a")])
except Exception as error:
    say(error)
"""
    with Process(world.url, script) as producer:
        assert producer.heard() == "archived"
        assert world.open().queues()[0].ready == 1
        world.close()
        producer.tell("\n")

        assert re.search("Restart this program.*lost its locks.*an archive", producer.heard())


def test_a_worker_whose_lock_file_was_removed_makes_another_and_is_taken_over_from(stage: SqliteStage) -> None:
    doomed = stage.worker("-p", "1")
    gate = stage.hold(doomed)

    shutil.rmtree(f"{stage.world.path}-run")
    until(lambda: "it created a new one" in doomed.log)
    other = stage.worker("-p", "1")
    doomed.kill()
    gate.touch()

    until(lambda: [event.key for event in stage.events("end")] == ["held"])
    until(lambda: "A worker died; its jobs were requeued" in other.log)
    stage.enqueue("work", "after")
    stage.wait_for("end", 2)


def test_a_worker_that_died_without_its_lock_file_is_declared_dead_by_the_command_it_is_reported_with(
    stage: SqliteStage,
) -> None:
    doomed = stage.worker("-p", "1")
    gate = stage.hold(doomed)
    doomed.signal(signal.SIGSTOP)  # or it makes another lock file
    os.waitpid(doomed.pid, os.WUNTRACED)
    for lock in Path(f"{stage.world.path}-run").glob("*.lock"):
        lock.unlink()
    doomed.kill()
    gate.touch()
    other = stage.worker("-p", "1")
    until(lambda: "Nobody can tell whether a worker lives" in other.log)
    command = shlex.split(other.log.partition("If it is dead, run: ")[2].splitlines()[0])

    assert command[1] == str(stage.world.path)
    with closing(sqlite3.connect(command[1])) as connection, connection:
        connection.execute(command[2])
    stage.worker("-p", "1")

    stage.wait_for("end", 1)


def test_a_worker_stopped_inside_its_transaction_is_named_and_its_outcome_counts(stage: SqliteStage) -> None:
    stage.app.broker.send([stage.message("work", "settled"), stage.message("work", "waiting")])
    script = f"""
import dibs.brokers
broker = dibs.brokers.connect({stage.world.url!r}, namespace={stage.namespace!r})
consumer = broker.consume(["default"], limit=1)
(delivery,) = consumer.receive(1)
stop = lambda statement: os.kill(os.getpid(), signal.SIGSTOP) if statement == "COMMIT" else None
consumer._connection.set_trace_callback(stop)
say("ready")
consumer.settle([(delivery, Done())])
"""
    with Process(stage.world.url, script) as stopped:
        assert stopped.heard() == "ready"
        os.waitpid(stopped.pid, os.WUNTRACED)

        with pytest.raises(BrokerError, match=f"locked by process {stopped.pid} for 1 s"):
            stage.producer().send([stage.message("work", "refused")])

        stopped.go_on()
        assert stopped.end() == 0
    stage.worker("-p", "1")
    stage.assert_done_once({"waiting"})


def test_a_process_stopped_in_the_line_holds_nobody_up(stage: SqliteStage) -> None:
    worker = stage.worker("-p", "1")
    script = (
        "with broker._engine._open().store.fair_lock.turn(time.monotonic() + 60): say('inside'); sys.stdin.read()"
    )
    with Process(stage.world.url, script) as stopped:
        assert stopped.heard() == "inside"
        stopped.stop()

        for number in range(5):
            stage.enqueue("work", str(number))

        stage.assert_done_once({str(number) for number in range(5)})
        stopped.go_on()
    assert "the broker refuses" not in worker.log


def test_a_worker_ends_soon_though_another_program_holds_the_lock(stage: SqliteStage) -> None:
    worker = stage.worker("-p", "1", "--grace", "0")
    stage.hold(worker)

    with locked(stage, worker):
        worker.signal(signal.SIGTERM)
        assert worker.wait(20.0) == 0  # not the 30 s that a producer waits, and not twice of them

    (stage.directory / "gate").touch()
    stage.worker("-p", "1")
    until(lambda: [event.key for event in stage.events("end")] == ["held"])


CLOCK = """
import os, time
def shifted(clock, unit):
    def read():
        try:
            with open(os.environ["DIBS_TEST_CLOCK"]) as file: return clock() + int(file.read()) * unit
        except OSError: return clock()
    return read
time.time, time.time_ns = shifted(time.time, 1), shifted(time.time_ns, 1_000_000_000)
"""


def test_a_clock_that_is_set_back_delays_what_is_delayed_and_nothing_else(
    stage: SqliteStage, monkeypatch: pytest.MonkeyPatch
) -> None:
    (stage.directory / "sitecustomize.py").write_text(CLOCK)
    clock = stage.directory / "clock"
    monkeypatch.setenv("PYTHONPATH", str(stage.directory))
    monkeypatch.setenv("DIBS_TEST_CLOCK", str(clock))
    doomed = stage.worker("-p", "1")
    stage.app.get_task("tests.crash.tasks.work").using(delay=240).enqueue("delayed")
    gate = stage.hold(doomed)
    stage.worker("-p", "1")

    def shift_clock(seconds):
        draft = clock.with_suffix(".new")  # workers must never read an empty file
        draft.write_text(str(seconds))
        draft.replace(clock)

    shift_clock(-3600)
    stage.enqueue("work", "ready")
    until(lambda: any(event.key == "ready" for event in stage.events("end")))
    doomed.kill()
    gate.touch()
    until(lambda: any(event.key == "held" for event in stage.events("end")))
    assert not [event for event in stage.events() if event.key == "delayed"]

    shift_clock(300)
    until(lambda: any(event.key == "delayed" for event in stage.events("end")))
