"""The file: what it may be, what is wrong with it, and going on when that is mended."""

import os
import shutil
import signal
import sqlite3
import stat
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from dibs.brokers.sql.rows import NewJobs
from dibs.brokers.sqlite.group_commit import PendingWrite
from dibs.brokers.sqlite.storage import files, filesystem
from dibs.brokers.sqlite.storage.errors import translate
from dibs.brokers.tables.schema import SCHEMA_VERSION
from dibs.errors import BadURL, BrokerBusy, StoreGone, StoreUnusable
from dibs.outcome import Done
from dibs.system.mounts import filesystem_of
from tests.support.waiting import job, receive
from tests.support.worlds_sqlite import Process, SqliteWorld


@pytest.fixture
def world(tmp_path: Path) -> Iterator[SqliteWorld]:
    """One database file."""
    made = SqliteWorld(tmp_path)
    yield made
    made.close()


def test_nothing_is_opened_before_its_first_use(world: SqliteWorld) -> None:
    broker = world.open()

    assert broker.location == str(world.path)
    assert broker.capabilities.server == f"SQLite {sqlite3.sqlite_version}"

    assert not world.path.exists()


def test_all_files_are_the_users_own(world: SqliteWorld) -> None:
    old = os.umask(0)
    try:
        broker = world.open()
        broker.consume(["a"], limit=1)
        broker.send([job("a")])
    finally:
        os.umask(old)

    modes = {path.name: stat.S_IMODE(path.stat().st_mode) for path in world.path.parent.rglob("*")}
    assert modes.pop("dibs.db-run") == 0o700
    assert len(modes) >= 8
    assert set(modes.values()) == {0o600}


def test_a_missing_file_is_named_with_its_absolute_path(world: SqliteWorld) -> None:
    with pytest.raises(StoreUnusable, match=f"no database {world.path}"):
        world.open(may_create=False).send([job("a")])

    assert not world.path.exists()


def test_a_missing_directory_is_named(tmp_path: Path) -> None:
    with pytest.raises(StoreUnusable, match="no/such does not exist"):
        SqliteWorld(tmp_path / "no" / "such").open().queues()


def test_a_directory_is_refused(tmp_path: Path) -> None:
    (tmp_path / "dibs.db").mkdir()

    with pytest.raises(StoreUnusable, match="is a directory"):
        SqliteWorld(tmp_path).open().queues()


def test_what_is_no_database_is_refused_and_left_as_it_is(world: SqliteWorld) -> None:
    world.path.write_bytes(b"my diary, dear to me. " * 100)

    with pytest.raises(StoreUnusable, match="not an SQLite database"):
        world.open().send([job("a")])

    assert world.path.read_bytes() == b"my diary, dear to me. " * 100
    assert list(world.path.parent.iterdir()) == [world.path]


def test_a_foreign_database_is_refused_unless_it_may_be_shared(world: SqliteWorld) -> None:
    with sqlite3.connect(world.path) as connection:
        connection.execute("CREATE TABLE users (name)")
    connection.close()

    with pytest.raises(StoreUnusable, match=r"another program's.*users.*share=1"):
        world.open().send([job("a")])

    world.url += "?share=1"
    world.open().send([job("a")])


def test_a_newer_schema_is_refused_and_not_touched(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a")])
    consumer = broker.consume(["a"], limit=1)
    with sqlite3.connect(world.path) as connection:
        connection.execute("UPDATE dibs_meta SET version = version + 1, oldest = oldest + 1")
    connection.close()

    with pytest.raises(StoreGone, match=f"version {SCHEMA_VERSION + 1}"):
        broker.send([job("a")])
    with pytest.raises(StoreGone, match=f"version {SCHEMA_VERSION + 1}"):
        consumer.receive(1)
    with pytest.raises(StoreUnusable, match=f"version {SCHEMA_VERSION + 1}") as refused:
        world.open().queues()
    assert not isinstance(refused.value, StoreGone)  # the file may be used, by another dibs


def test_an_unknown_option_is_refused(tmp_path: Path) -> None:
    world = SqliteWorld(tmp_path)
    world.url += "?shared=1"

    with pytest.raises(BadURL, match="shared"):
        world.open()


@pytest.mark.parametrize("target", ["file", "directory"])
def test_read_only_is_said_so(target: str) -> None:
    with tempfile.TemporaryDirectory() as directory:
        world = SqliteWorld(Path(directory))
        world.open().send([job("a")])
        world.close()
        shutil.rmtree(f"{world.path}-run")
        Path(directory).chmod(0o555 if target == "directory" else 0o777)
        world.path.chmod(0o444)
        script = (
            # All is imported before: another user may not read where Python lies.
            "import os, shlex, urllib.parse, dibs.brokers.sql.broker, dibs.brokers.sqlite.engine\n"
            "from dibs.brokers import connect\nfrom tests.support.waiting import job\n"
            "if os.getuid() == 0: os.setuid(65534)  # to root nothing is read-only\n"
            f"connect({world.url!r}).send([job('a')])"
        )

        done = subprocess.run(
            [sys.executable, "-c", script], capture_output=True, text=True, check=False, cwd=Path(__file__).parents[3]
        )

    assert "StoreUnusable" in done.stderr.splitlines()[-1]
    assert "needs write access to the file" in done.stderr


def test_a_directory_that_may_not_be_entered_is_said_so(readable_source) -> None:
    with tempfile.TemporaryDirectory() as directory:
        closed = Path(directory) / "closed"
        closed.mkdir(mode=0o000)
        script = (
            # All is imported before: another user may not read where Python lies.
            "import os, shlex, urllib.parse, dibs.brokers.sql.broker, dibs.brokers.sqlite.engine\n"
            "from dibs.brokers import connect\nfrom tests.support.waiting import job\n"
            "if os.getuid() == 0: os.setuid(65534)  # root may enter everything\n"
            f"broker = connect('sqlite:///{closed}/dibs.db')\nprint(broker.examine().store.trouble)\n"
            "broker.send([job('a')])"
        )
        Path(directory).chmod(0o755)

        done = subprocess.run(
            [sys.executable, "-c", script], capture_output=True, text=True, check=False, cwd=Path(__file__).parents[3]
        )

    assert "Permission denied" in done.stdout
    assert "StoreUnusable" in done.stderr.splitlines()[-1]
    assert "Permission denied" in done.stderr.splitlines()[-1]


def test_a_full_disk_is_said_so_and_work_goes_on_when_there_is_space(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a")])
    connection = broker._engine._open().commits._connection
    (pages,) = connection.execute("PRAGMA page_count").fetchone()
    connection.execute(f"PRAGMA max_page_count = {pages}")

    with pytest.raises(StoreUnusable, match=r"full.*nothing was stored"):
        broker.send([job("a", b"x" * 100_000)])

    connection.execute("PRAGMA max_page_count = 1000000")
    broker.send([job("a", b"later")])
    got = receive(broker.consume(["a"], limit=5), 5, within=0.3)
    assert [delivery.message.body for delivery in got] == [b"{}", b"later"]


def test_a_failed_transaction_leaves_nothing_behind(world: SqliteWorld) -> None:
    broker = world.open()
    store = broker._engine._open().store
    connection = store.connect(synchronous="FULL")

    with pytest.raises(KeyboardInterrupt), store.write(connection):
        connection.execute("INSERT INTO dibs_queues (name) VALUES ('half')")
        raise KeyboardInterrupt

    assert not connection.in_transaction
    assert world.open(handover_timeout=0.1).queues() == []


def test_an_interrupt_that_comes_with_the_write_lock_gives_it_back(world: SqliteWorld) -> None:
    store = world.open()._engine._open().store
    connection = store.connect(synchronous="FULL")
    other = sqlite3.connect(world.path, isolation_level=None, check_same_thread=False)

    def interrupt() -> None:
        os.kill(os.getpid(), signal.SIGINT)  # raised when SQLite returns, so with the lock
        other.execute("ROLLBACK")

    with closing(other):
        other.execute("BEGIN IMMEDIATE")
        threading.Timer(0.2, interrupt).start()
        with pytest.raises(KeyboardInterrupt), store.write(connection):
            raise AssertionError

    assert not connection.in_transaction


def test_what_is_handed_over_is_synced_and_what_is_claimed_need_not_be(
    world: SqliteWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    broker = world.open()
    consumer = broker.consume(["a"], limit=3)
    wal = Path(f"{world.path}-wal").stat().st_ino
    synced: list[bool] = []
    monkeypatch.setattr(files, "_sync", lambda descriptor: synced.append(os.fstat(descriptor).st_ino == wal))

    broker.send([job("a")])
    broker.send([job("a"), job("a")])
    assert synced == [True, True]

    consumer.settle([(delivery, Done()) for delivery in receive(consumer, 3)])
    assert len(synced) == 2
    full, normal = (2,), (1,)
    assert broker._engine._open()._connection.execute("PRAGMA synchronous").fetchone() == full
    assert consumer._connection.execute("PRAGMA synchronous").fetchone() == normal


def test_a_file_that_was_replaced_while_open_is_noticed(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a", b"old")])
    for path in world.path.parent.glob("dibs.db*"):
        if path.is_file():
            path.unlink()

    with pytest.raises(StoreGone, match="removed or replaced"):
        broker.send([job("a", b"lost, had it been taken")])

    broker.send([job("a", b"new")])
    assert [delivery.message.body for delivery in receive(broker.consume(["a"], limit=2), 1)] == [b"new"]


def test_an_older_backup_is_not_mixed_with_the_wal_of_what_it_replaces(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a", b"in the backup")])
    backup, aside = (world.path.with_name(name) for name in ("backup.db", "aside.db"))
    with closing(sqlite3.connect(world.path)) as connection, closing(sqlite3.connect(backup)) as copy:
        connection.backup(copy)
    broker.send([job("a", b"later") for _ in range(500)])

    world.path.rename(aside)
    backup.rename(world.path)
    with pytest.raises(StoreGone, match="removed or replaced"):
        broker.send([job("a", b"refused")])
    broker.send([job("a", b"after")])

    got = receive(broker.consume(["a"], limit=1000), 2)
    assert [delivery.message.body for delivery in got] == [b"in the backup", b"after"]
    with closing(sqlite3.connect(world.path)) as connection:
        assert connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
    with closing(sqlite3.connect(aside)) as connection:
        assert connection.execute("SELECT count(*) FROM dibs_jobs").fetchone() == (501,)


def test_who_still_uses_a_file_that_was_replaced_is_told_so(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a")])
    opened = broker._engine._open()
    for path in world.path.parent.glob("dibs.db*"):
        if path.is_file():
            path.unlink()
    with pytest.raises(StoreGone):
        broker.send([job("a")])
    broker.send([job("a")])

    with pytest.raises(StoreGone):  # another thread, which had begun before
        opened.commits.send(PendingWrite(NewJobs([job("a")], "")))


def test_a_consumer_waits_two_seconds_at_the_most_and_a_producer_as_long_as_he_likes(world: SqliteWorld) -> None:
    broker = world.open(handover_timeout=30.0)
    broker.send([job("a")])
    consumer = broker.consume(["a"], limit=2)
    foreign = sqlite3.connect(world.path, isolation_level=None)
    foreign.execute("BEGIN IMMEDIATE")
    sender = threading.Thread(target=broker.send, args=([job("a")],))
    sender.start()

    with pytest.raises(BrokerBusy, match="for 2 s"):
        consumer.receive(1)

    assert sender.is_alive()
    foreign.execute("ROLLBACK")
    foreign.close()
    sender.join(20.0)
    assert len(receive(consumer, 2)) == 2


def test_a_consumer_that_is_woken_waits_once_for_another_program(world: SqliteWorld) -> None:
    broker = world.open(handover_timeout=0.2)
    consumer = broker.consume(["a"], limit=1)
    assert consumer.receive(1) == []
    broker.send([job("a")])
    foreign = sqlite3.connect(world.path, isolation_level=None)
    foreign.execute("BEGIN IMMEDIATE")
    seen: list[str] = []
    consumer._connection.set_trace_callback(seen.append)

    with pytest.raises(BrokerBusy, match=r"for 0\.2 s"):
        consumer.receive(1)

    assert [statement.split()[0] for statement in seen] == ["BEGIN"]
    foreign.execute("ROLLBACK")
    foreign.close()
    assert len(receive(consumer, 1)) == 1


def test_a_file_that_is_replaced_while_a_woken_consumer_waits_for_its_lock_is_noticed(world: SqliteWorld) -> None:
    broker = world.open()
    consumer = broker.consume(["a"], limit=1)
    assert consumer.receive(1) == []
    broker.send([job("a")])
    foreign = sqlite3.connect(world.path, isolation_level=None, check_same_thread=False)
    foreign.execute("BEGIN IMMEDIATE")

    def replace() -> None:
        shutil.copy(world.path, f"{world.path}.new")
        Path(f"{world.path}.new").rename(world.path)
        foreign.execute("ROLLBACK")

    timer = threading.Timer(0.3, replace)
    timer.start()
    with pytest.raises(StoreGone, match="removed or replaced"):
        consumer.receive(1)

    timer.join()
    foreign.close()


def test_a_lock_of_another_thread_ends_as_broker_busy(world: SqliteWorld) -> None:
    broker = world.open(handover_timeout=0.3)
    broker.send([job("a")])
    foreign = sqlite3.connect(world.path, isolation_level=None)
    foreign.execute("BEGIN IMMEDIATE")

    with ThreadPoolExecutor() as pool, pytest.raises(BrokerBusy, match=f"by process {os.getpid()}, .* for 0.3 s"):
        pool.submit(broker.send, [job("a")]).result()

    foreign.execute("ROLLBACK")
    foreign.close()
    broker.send([job("a")])


def test_a_process_stopped_inside_its_transaction_is_named(world: SqliteWorld) -> None:
    broker = world.open(handover_timeout=0.5)
    broker.send([job("a")])
    script = """
store = broker._engine._open().store
with store.write(store.connect(synchronous="FULL")):
    say("inside")
    sys.stdin.read()
"""
    with Process(world.url, script) as other:
        assert other.heard() == "inside"
        other.stop()

        with pytest.raises(BrokerBusy, match=f"by process {other.pid} "):
            broker.send([job("a")])

        other.go_on()
        assert other.end() == 0
    broker.send([job("a")])


def test_a_process_stopped_in_the_line_is_passed_over(world: SqliteWorld) -> None:
    broker = world.open(handover_timeout=10.0)
    broker.send([job("a")])
    script = """
import time
with broker._engine._open().store.fair_lock.turn(time.monotonic() + 10):
    say("inside")
    sys.stdin.read()
"""
    with Process(world.url, script) as other:
        assert other.heard() == "inside"
        other.stop()

        for _ in range(3):
            broker.send([job("a")])

        other.go_on()
        assert other.end() == 0
    broker.send([job("a")])
    assert broker.queues()[0].ready == 5


def test_no_checkpoint_happens_but_inside_the_write_lock(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a", b"x" * 1_000_000) for _ in range(6)])
    consumer = broker.consume(["a"], limit=1)
    store = broker._engine._open().store

    for connection in store._connections:
        assert connection.execute("PRAGMA wal_autocheckpoint").fetchone() == (0,)
    other = store.connect(synchronous="FULL")
    other.execute("BEGIN IMMEDIATE")
    seen: list[str] = []
    consumer._connection.set_trace_callback(seen.append)
    with pytest.raises(sqlite3.OperationalError):
        store._checkpoints.make(consumer._connection)

    assert seen == []
    other.execute("ROLLBACK")


def test_the_wal_does_not_grow_with_what_is_sent(world: SqliteWorld) -> None:
    broker = world.open()
    consumer = broker.consume(["a"], limit=10)
    wal = world.path.with_name("dibs.db-wal")

    for _ in range(40):
        broker.send([job("a", b"x" * 100_000) for _ in range(10)])
        consumer.settle([(delivery, Done()) for delivery in receive(consumer, 10)])

    assert wal.stat().st_size < 20_000_000


def test_the_wal_gives_back_what_one_large_commit_took(world: SqliteWorld) -> None:
    broker = world.open()
    wal = world.path.with_name("dibs.db-wal")
    broker.send([job("a", b"x" * 1_000_000) for _ in range(20)])
    assert wal.stat().st_size > 20_000_000

    broker.send([job("a")])

    assert wal.stat().st_size < 8_200_000


def test_the_wal_does_not_grow_with_what_an_app_writes_on_the_connection_that_it_sends_in(world: SqliteWorld) -> None:
    broker = world.open()
    consumer = broker.consume(["b"], limit=1)
    wal = world.path.with_name("dibs.db-wal")
    with closing(sqlite3.connect(world.path)) as connection:
        connection.execute("PRAGMA wal_autocheckpoint = 0")  # as `send_in` does before SQLite 3.51.3
        broker.send_in(connection, [job("a")])
        connection.execute("CREATE TABLE orders (text)")
        for _ in range(20):
            connection.execute("INSERT INTO orders VALUES (zeroblob(1000000))")
            connection.commit()
        assert wal.stat().st_size > 20_000_000

        consumer.receive(1)
        broker.send([job("a")])

        assert wal.stat().st_size < 8_200_000


@pytest.mark.parametrize(
    ("mountinfo", "kind"),
    [
        ("24 1 8:1 / / rw - ext4 /dev/sda rw\n30 24 0:5 / /data rw shared:1 - nfs4 host:/x rw", "nfs4"),
        ("24 1 8:1 / / rw - ext4 /dev/sda rw\n30 24 0:5 / /data/deeper rw - nfs4 host:/x rw", "ext4"),
        ("24 1 8:1 / / rw - ext4 /dev/sda rw\n30 24 0:5 / /dat rw - 9p host rw", "ext4"),
        ("24 1 8:1 / /da\\164a rw - virtiofs share rw", "virtiofs"),
        ("", ""),
    ],
)
def test_the_file_system_is_that_of_the_longest_mount_point(mountinfo: str, kind: str) -> None:
    assert filesystem_of(Path("/data/app"), mountinfo) == kind


def test_a_network_file_system_is_refused_unless_told_otherwise(
    world: SqliteWorld, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    mounts = tmp_path / "mountinfo"
    mounts.write_text("24 1 8:1 / / rw - nfs4 host:/x rw\n")
    monkeypatch.setattr("dibs.system.mounts._MOUNTS", mounts)

    with pytest.raises(StoreUnusable, match=r"nfs4 file system.*unsafe_fs=1"):
        world.open().send([job("a")])

    world.url += "?unsafe_fs=1"
    world.open().send([job("a")])


@pytest.mark.parametrize(
    ("kind", "way_out"),
    [
        ("fakeowner", "Docker Desktop.*named volume"),
        ("drvfs", "Windows drive.*home directory"),
        ("fuse.grpcfuse", "named volume"),
        ("9p", "in WSL your home directory"),
    ],
)
def test_a_folder_of_the_host_is_refused_with_the_way_out(world, monkeypatch, tmp_path, kind, way_out):
    mounts = tmp_path / "mountinfo"
    mounts.write_text(f"24 1 8:1 / / rw - {kind} host rw\n")
    monkeypatch.setattr("dibs.system.mounts._MOUNTS", mounts)

    with pytest.raises(StoreUnusable, match=f"{kind} file system.*{way_out}"):
        world.open().send([job("a")])


def test_a_file_that_is_mounted_without_its_directory_is_refused_unless_told_otherwise(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "my data").mkdir()
    world = SqliteWorld(tmp_path / "my data")
    mounts = tmp_path / "mountinfo"
    mounts.write_text(f"30 24 8:1 /dibs.db {tmp_path}/my\\040data/dibs.db rw - ext4 /dev/sda rw\n")
    monkeypatch.setattr("dibs.system.mounts._MOUNTS", mounts)

    with closing(world.open()) as broker, pytest.raises(StoreUnusable, match=r"mounted by itself.*unsafe_fs=1"):
        broker.send([job("a")])

    world.url += "?unsafe_fs=1"
    with closing(world.open()) as broker:
        broker.send([job("a")])


def test_damage_is_said_so() -> None:
    error = sqlite3.DatabaseError("database disk image is malformed")
    error.sqlite_errorcode = sqlite3.SQLITE_CORRUPT

    assert "is damaged" in str(translate(error, Path("/x.db")))


def test_a_symbolic_link_leads_to_the_same_runtime_directory(world: SqliteWorld, tmp_path: Path) -> None:
    world.open().send([job("a")])
    (tmp_path / "elsewhere").mkdir()
    (tmp_path / "elsewhere" / "link.db").symlink_to(world.path)
    linked = SqliteWorld(tmp_path)
    linked.url = f"sqlite:///{tmp_path}/elsewhere/link.db"

    linked.open().send([job("a")])

    linked.close()
    assert [path.name for path in (tmp_path / "elsewhere").iterdir()] == ["link.db"]


@pytest.mark.parametrize(
    "kind",
    ["gpfs", "beegfs", "wekafs", "panfs", "pvfs2", "acfs", "vmhgfs", "prl_fs", "fuse.vmhgfs-fuse", "fuse.sshfs"],
)
def test_cluster_file_systems_and_shared_folders_count_as_shared(kind):
    assert filesystem.is_shared(kind)


@pytest.mark.parametrize("kind", ["fuse.fuse-overlayfs", "overlay", "fuseblk", "ext4"])
def test_local_file_systems_do_not_count_as_shared(kind):
    assert not filesystem.is_shared(kind)
