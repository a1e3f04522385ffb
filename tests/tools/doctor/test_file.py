"""What `dibs doctor` finds in an SQLite database: each fault is made for real."""

import json
import os
import random
import re
import shutil
import signal
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from dibs.brokers import connect
from dibs.brokers.sqlite import diagnostics
from dibs.model.url import of_file
from dibs.system.shell import CommandPrompt, PosixShell, WindowsPowerShell
from dibs.tools.doctor.finding import Finding
from tests.support.older_schemas import make_older_file
from tests.support.rooted import as_root
from tests.support.waiting import job, receive, until
from tests.support.worlds_sqlite import Process, SqliteWorld
from tests.tools.doctor.looking import found, look


@pytest.fixture
def world(tmp_path: Path) -> Iterator[SqliteWorld]:
    """A database with one queue, `mail`, in which nothing waits."""
    made = SqliteWorld(tmp_path)
    with closing(connect(made.url)) as broker:
        broker.send([job("mail")])
        broker.purge("mail", state="ready")
    yield made
    made.close()


@pytest.fixture
def large_file(monkeypatch):
    monkeypatch.setattr(diagnostics, "_SMALL_BYTES", 0)


def findings(world: SqliteWorld, *, is_deep: bool = False) -> dict[str, Finding]:
    return found(look(world.url, is_deep=is_deep))


def apply(line):
    """Run a suggested command in a shell and return its output."""
    line = line.removeprefix("sudo ") if os.geteuid() == 0 else line
    return subprocess.run(["bash", "-c", line], check=True, stdout=subprocess.PIPE, text=True).stdout


def test_nothing_is_wrong_with_a_healthy_database(world: SqliteWorld) -> None:
    before = sorted(path.name for path in world.path.parent.iterdir())

    assert findings(world, is_deep=True) == {}
    assert sorted(path.name for path in world.path.parent.iterdir()) == before


def test_a_file_that_is_not_there_is_a_problem_and_is_not_made(tmp_path: Path) -> None:
    path = tmp_path / "none.db"

    told = found(look(f"sqlite:///{path}"))["store-unusable"]

    assert told.severity == "problem"
    assert told.mend.startswith("dibs worker module:app  # creates it")
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(("place", "why"), [("", "is a directory"), ("nosuch/dibs.db", "does not exist. Create it")])
def test_where_no_worker_could_make_a_file_none_is_to_be_started(tmp_path: Path, place: str, why: str) -> None:
    told = found(look(f"sqlite:///{tmp_path / place}"))["store-unusable"]

    assert why in told.what
    assert "dibs worker" not in told.mend


def test_a_file_that_is_no_database_is_a_problem(tmp_path: Path) -> None:
    path = tmp_path / "text.db"
    path.write_text("not a database, but long enough to be taken for one " * 50)

    told = found(look(f"sqlite:///{path}"))["store-unusable"]

    assert "not an SQLite database" in told.what
    assert "dibs worker" not in told.mend


def test_a_database_of_others_has_no_tables(tmp_path: Path) -> None:
    path = tmp_path / "other.db"
    with closing(sqlite3.connect(path)) as connection:
        connection.execute("CREATE TABLE users (name)")

    told = found(look(f"sqlite:///{path}"))

    assert set(told) - {"open-to-all"} == {"no-tables"}
    assert told["no-tables"].mend.startswith(f"dibs worker module:app --url 'sqlite:///{path}?share=1'  # ")
    assert not path.with_name("other.db-run").exists()


def test_a_database_may_stand_in_a_folder_whose_name_is_no_text(tmp_path: Path) -> None:
    folder = tmp_path / os.fsdecode(b"caf\xe9")
    folder.mkdir()
    with closing(sqlite3.connect(folder / "other.db")) as connection:
        connection.execute("CREATE TABLE users (name)")

    told = found(look(of_file(f"{folder}/other.db")))

    assert f"'sqlite:///{tmp_path}/caf%E9/other.db?share=1'" in told["no-tables"].mend


def test_an_older_schema_is_told_and_not_migrated(world):
    world.close()
    make_older_file(world.path)

    told = findings(world)["older-schema"]

    assert (told.severity, told.mend.startswith("dibs migrate")) == ("warning", True)
    with closing(sqlite3.connect(world.path)) as connection:
        assert connection.execute("SELECT version FROM dibs_meta").fetchone() == (3,)


def test_a_newer_schema_is_a_problem(world: SqliteWorld) -> None:
    with closing(sqlite3.connect(world.path, isolation_level=None)) as connection:
        connection.execute("UPDATE dibs_meta SET version = 99, oldest = 99")

    told = findings(world)["newer-schema"]

    assert (told.severity, told.mend) == ("problem", "install the newest dibs, then restart the workers")


def test_what_a_migration_left_behind_is_a_note(world: SqliteWorld) -> None:
    copy = world.path.with_name(world.path.name + ".v1")
    shutil.copy(world.path, copy)

    note = findings(world)["old-copy"]

    assert (note.severity, note.mend) == ("note", f"rm {copy}")
    apply(note.mend)
    assert findings(world) == {}


def test_a_network_file_system_is_a_problem(world: SqliteWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    # None can be mounted here: the system's own table is replaced by one that says it is.
    mounts = world.path.with_name("mounts")
    mounts.write_text(f"30 1 0:30 / {world.path.parent} rw - nfs4 server:/export rw\n")
    monkeypatch.setattr("dibs.system.mounts._MOUNTS", mounts)

    told = findings(world)["network-filesystem"]

    assert told.severity == "problem"
    assert "nfs4" in told.what


def test_a_file_that_is_mounted_without_its_directory_is_a_problem(
    world: SqliteWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    mounts = world.path.with_name("mounts")
    mounts.write_text(f"30 1 8:1 /dibs.db {world.path} rw - ext4 /dev/sda rw\n")
    monkeypatch.setattr("dibs.system.mounts._MOUNTS", mounts)

    told = findings(world)

    assert "mounted by itself" in told["store-unusable"].what


@pytest.mark.parametrize(("megabytes", "severity"), [(8, "problem"), (200, "warning"), (2000, None)])
def test_a_disk_with_little_room_is_told(tmp_path: Path, megabytes: int, severity: str | None) -> None:
    dibs = f"{sys.executable} -m dibs"
    script = (
        f"mount -t tmpfs -o size={megabytes}m tmpfs {tmp_path} && export DIBS_URL=sqlite:///{tmp_path}/dibs.db && "
        f"{dibs} send mail hello && {dibs} doctor --json"
    )

    # In a mount namespace of its own, which nobody but it sees.
    ran = subprocess.run(["unshare", "-rm", "sh", "-c", script], capture_output=True, text=True, check=False)

    told = {each["name"]: each["severity"] for each in json.loads(ran.stdout.splitlines()[-1])["findings"]}
    assert told.get("disk-full") == severity


def test_a_transaction_that_keeps_the_wal_from_being_emptied_is_named(world: SqliteWorld) -> None:
    script = (
        "import sqlite3\n"
        f"reader = sqlite3.connect({str(world.path)!r}, isolation_level=None)\n"
        "reader.execute('PRAGMA wal_autocheckpoint = 0'); reader.execute('BEGIN')\n"
        "reader.execute('SELECT count(*) FROM dibs_jobs').fetchone()\n"
        "say('reading'); sys.stdin.read()\n"
    )
    with Process(world.url, script) as reader:
        assert reader.heard() == "reading"
        producer = world.open()
        for _ in range(9):
            producer.send([job("big", bytes(1024 * 1024)) for _ in range(8)])

        told = findings(world)["wal-grows"]
        assert str(reader.pid) in apply(told.mend)

    producer.send([job("big", bytes(1024 * 1024)) for _ in range(8)])
    until(lambda: "wal-grows" not in findings(world))
    assert told.severity == "warning"
    assert f"Process {reader.pid} " in told.what


@pytest.mark.parametrize("is_stopped", [True, False])
def test_who_keeps_all_others_from_writing_is_named(world: SqliteWorld, is_stopped: bool) -> None:
    script = (
        "import sqlite3\n"
        f"connection = sqlite3.connect({str(world.path)!r}, isolation_level=None)\n"
        "connection.execute('BEGIN IMMEDIATE')\nsay('locked')\nsys.stdin.read()"
    )
    with Process(world.url, script) as process:
        assert process.heard() == "locked"
        if is_stopped:
            os.kill(process.pid, signal.SIGSTOP)

        told = findings(world)["locked"]
        apply(told.mend)
        assert "is stopped" not in findings(world)["locked"].what

    assert "locked" not in findings(world)
    assert told.severity == "problem"
    assert told.what.startswith(f"Process {process.pid} has kept {world.path} locked")
    assert told.mend.split("  #")[0] == (f"kill -CONT {process.pid}" if is_stopped else f"ps -p {process.pid}")


def test_who_commits_again_and_again_locks_nobody_out(world: SqliteWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(diagnostics, "_PAUSE", 0.2)
    script = (
        "import sqlite3\n"
        f"connection = sqlite3.connect({str(world.path)!r}, isolation_level=None)\n"
        "say('begun')\n"
        "for number in range(10**9):\n"
        "    connection.execute('BEGIN IMMEDIATE')\n"
        "    connection.execute(f'PRAGMA user_version = {number}')\n"
        "    time.sleep(0.02)\n"
        "    connection.execute('COMMIT')"
    )
    with Process(world.url, script) as process:
        assert process.heard() == "begun"

        assert [finding for _ in range(5) for finding in findings(world)] == []


def test_files_of_several_users_are_a_problem(world: SqliteWorld) -> None:
    holder = world.open()
    holder.send([job("mail")])
    wal = world.path.with_name(world.path.name + "-wal")
    as_root("chown", "12345:12345", str(wal), otherwise="the files stay one user's")

    told = findings(world)["file-access"]

    assert told.severity == "problem"
    assert "12345" in told.what
    assert str(wal) in told.mend
    apply(told.mend)
    assert "file-access" not in findings(world)


@pytest.mark.parametrize(("mode", "severity"), [(0o604, "note"), (0o606, "warning")])
def test_files_that_are_open_to_all_are_told(world: SqliteWorld, mode: int, severity: str) -> None:
    world.path.chmod(mode)

    told = findings(world)["open-to-all"]

    assert (told.severity, told.mend) == (severity, f"chmod o-rwx {world.path}")
    apply(told.mend)
    assert findings(world) == {}


def test_a_file_that_its_owner_may_not_write_is_a_problem(world):
    world.path.chmod(0o400)
    # Without its capabilities, root obeys the permissions too.
    doctor = ["setpriv", "--bounding-set=-all"] * (os.geteuid() == 0) + [sys.executable, "-m", "dibs", "doctor"]

    def examine():
        ran = subprocess.run([*doctor, "--json", "--url", world.url], stdout=subprocess.PIPE, check=False)
        return [each["mend"] for each in json.loads(ran.stdout)["findings"] if each["name"] == "file-access"]

    advice = examine()
    apply("\n".join(advice))

    assert f"chmod u+rwX {world.path}*" in advice
    assert examine() == []


def test_a_missing_run_directory_is_told_and_not_made(world: SqliteWorld) -> None:
    directory = world.path.with_name(world.path.name + "-run")
    shutil.rmtree(directory)

    assert findings(world)["no-run-directory"].severity == "warning"
    assert not directory.exists()


def test_a_worker_of_whom_nobody_can_tell_whether_it_lives_is_a_problem(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("mail")])
    consumer = broker.consume(["mail"], limit=1)
    receive(consumer, 1)
    (lock,) = world.path.with_name(world.path.name + "-run").glob("*.lock")
    lock.unlink()

    told = findings(world)["unproven-worker"]
    subprocess.run(told.mend.partition(": ")[2], shell=True, check=True)  # what it says works

    assert told.severity == "problem"
    assert "unproven-worker" not in findings(world)


def test_a_stopped_worker_that_holds_jobs_is_a_problem(world: SqliteWorld) -> None:
    script = (
        "broker.send([job('mail')]); consumer = broker.consume(['mail'], limit=1)\n"
        "receive(consumer, 1); say('held'); sys.stdin.read()\n"
    )
    with Process(world.url, script) as worker:
        assert worker.heard() == "held"
        assert "stopped-worker" not in findings(world)
        worker.stop()

        told = findings(world)["stopped-worker"]
        apply(told.mend)
        assert "stopped-worker" not in findings(world)

    assert (told.severity, told.mend) == ("problem", f"kill -CONT {worker.pid}")
    assert "holds 1 job" in told.what


def test_rows_in_a_state_that_there_is_not_are_counted(world: SqliteWorld) -> None:
    world.open().send([job("mail"), job("mail"), job("mail")])
    with closing(sqlite3.connect(world.path, isolation_level=None)) as connection:
        connection.execute("UPDATE dibs_jobs SET state = 17 WHERE seq IN (SELECT min(seq) FROM dibs_jobs)")
        connection.execute("UPDATE dibs_jobs SET state = -17 WHERE seq IN (SELECT max(seq) FROM dibs_jobs)")

    told = findings(world)["strange-rows"]
    subprocess.run(told.mend, shell=True, check=True)

    assert told.what.startswith("2 rows")
    assert "strange-rows" not in findings(world)


def follow_without_sed(advice: str, folder: Path) -> None:
    dump, load = re.fullmatch(r"([^|]*)  # .* ROLLBACK to COMMIT .* run (.*), and .*", advice).groups()
    subprocess.run(dump, shell=True, check=False, cwd=folder)
    start, _, end = (folder / "saved.sql").read_bytes().rpartition(b"ROLLBACK")
    (folder / "saved.sql").write_bytes(start + b"COMMIT" + end)
    subprocess.run(load, shell=True, check=True, cwd=folder)


@pytest.mark.parametrize("shell", [PosixShell, CommandPrompt, WindowsPowerShell])
@pytest.mark.usefixtures("large_file")
def test_damage_is_found_by_a_deep_check(world: SqliteWorld, shell, monkeypatch, tmp_path) -> None:
    monkeypatch.setattr("dibs.tools.doctor.file.user_shell", shell)
    world.open().send([job("mail", bytes(3000)) for _ in range(300)])
    world.restart()
    with world.path.open("r+b") as file:
        file.seek(100 * 4096)  # beyond the pages of the schema
        file.write(random.Random(0).randbytes(60 * 4096))

    assert "damaged" not in findings(world)
    told = findings(world, is_deep=True)["damaged"]
    if shell is PosixShell:
        subprocess.run(told.mend, shell=True, check=True)
    else:
        follow_without_sed(told.mend, tmp_path)
    Path(f"{world.path}.saved").replace(world.path)

    assert told.severity == "problem"
    assert "damaged" not in findings(world, is_deep=True)
    (mail,) = world.open().queues()
    assert 200 < mail.ready < 300


@pytest.mark.usefixtures("large_file")
def test_damage_that_hides_what_else_there_is_is_told_with_its_command(world: SqliteWorld) -> None:
    world.restart()
    with closing(sqlite3.connect(world.path)) as connection:
        (page,) = connection.execute("SELECT rootpage FROM sqlite_schema WHERE name = 'dibs_meta'").fetchone()
    with world.path.open("r+b") as file:
        file.seek((page - 1) * 4096)
        file.write(b"\xde\xad" * 2048)

    assert findings(world)["store-unusable"].mend.startswith("dibs doctor --deep")
    assert ".dump" in findings(world, is_deep=True)["damaged"].mend


def test_a_file_that_is_shared_with_others_is_a_note(world: SqliteWorld) -> None:
    with closing(sqlite3.connect(world.path, isolation_level=None)) as connection:
        connection.execute("CREATE TABLE users (name)")

    told = findings(world)

    if sqlite3.sqlite_version_info < (3, 51, 3):
        assert told["shared-file"].severity == "note"
        assert "users" in told["shared-file"].what
    else:
        assert told == {}
