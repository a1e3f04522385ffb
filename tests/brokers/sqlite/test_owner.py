"""Files beside the database that another user has made."""

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from dibs.tools.doctor.diagnosis import diagnose
from dibs.tools.doctor.snapshot import DoctorSnapshot
from tests.support.rooted import as_root
from tests.support.waiting import job
from tests.support.worlds_sqlite import Process, SqliteWorld

pytestmark = pytest.mark.usefixtures("readable_source")

NOBODY = 65534

#: Waits for a job that it ends itself, not as root: to root no file is closed.
_WAIT = """
import os
import dibs.brokers.sql.broker, dibs.brokers.sqlite.engine
from dibs.brokers import connect
from dibs.brokers.tables import schema
from dibs.outcome import Done
from tests.conformance.asking import a_run
from tests.support.waiting import job, receive
schema.objects()  # loads what nobody may not be allowed to read
if os.getuid() == 0: os.setuid({nobody})
broker = connect({url!r})
broker.send([job("a")])
if {is_closed}: os.mkfifo({url!r}.removeprefix("sqlite:///") + "-run/waiting.0", 0)
consumer = broker.consume(["a"], limit=1)
(held,) = receive(consumer, 1)
future = broker.ledger.watch(held.message.id, is_ours=True)
broker._engine._open().waiters.write(0, 2**64 - 1)  # as if he who made the first FIFO waited, too
consumer.settle([(held, Done(b"42", run=a_run()))])
print(future.result(10).result, broker._engine._open().waiting("")._slot)
"""


@pytest.fixture
def world() -> Iterator[SqliteWorld]:
    with tempfile.TemporaryDirectory() as directory:  # pytest's own are closed to others
        if os.getuid() == 0:
            os.chown(directory, NOBODY, NOBODY)
        world = SqliteWorld(Path(directory))
        yield world
        world.close()


def wait_as_nobody(world: SqliteWorld, *, is_closed: bool = False) -> str:
    """Return what came of a job, and the place on the board of the process that waited for it."""
    script = _WAIT.format(nobody=NOBODY, url=world.url, is_closed=is_closed)
    ran = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, check=False, cwd=Path(__file__).parents[3]
    )
    assert ran.returncode == 0, ran.stderr
    return ran.stdout.strip()


def test_a_waiter_that_may_not_open_a_slot_takes_the_next_one(world: SqliteWorld) -> None:
    assert wait_as_nobody(world, is_closed=True) == "b'42' 1"


def test_what_root_makes_beside_a_database_is_its_owners(world: SqliteWorld, root_user) -> None:
    world.path.touch(mode=0o600)
    os.chown(world.path, NOBODY, NOBODY)
    broker = world.open()

    broker.send([sent := job("a")])
    broker.consume(["a"], limit=1)
    broker.ledger.watch(sent.id, is_ours=True).cancel()

    directory = Path(f"{world.path}-run")
    assert {path.owner() for path in (directory, *directory.iterdir())} == {world.path.owner()}
    assert {"line", "idle", "waiting", "waiting.0", "1.lock", "1.wake"} <= {path.name for path in directory.iterdir()}
    world.restart()
    assert wait_as_nobody(world) == "b'42' 0"


def test_a_directory_that_may_not_be_entered_is_not_reported_as_missing(tmp_path):
    closed = tmp_path / "closed"
    closed.mkdir(mode=0o600)
    script = f"""
broker = connect("sqlite:///" + broker.location, may_create=False)
if os.getuid() == 0: os.setuid({NOBODY})
facts = broker.examine().store
try:
    broker.queues()
except Exception as error:
    say(f"{{facts.is_missing}} {{facts.trouble}} {{error}}")
"""

    with Process(f"sqlite:///{closed}/dibs.db", script) as process:
        said = process.heard()

    assert said.startswith("False ")
    assert said.count("Permission denied") == 2


def test_a_closed_directory_is_named_as_the_cause(tmp_path):
    closed = tmp_path / "closed"
    closed.mkdir(mode=0o500)

    said = refusal_as_nobody(f"sqlite:///{closed}/dibs.db")

    assert said.endswith(f"Permission denied. This user must be able to enter and write to the directory {closed}.")


def refusal_as_nobody(url):
    script = f"""
import shlex  # nobody may not be allowed to read it
if os.getuid() == 0: os.setuid({NOBODY})
try:
    broker.send([job("a")])
except Exception as error:
    say(error)
"""
    with Process(url, script) as process:
        return process.heard()


def test_a_database_that_root_creates_belongs_to_the_owner_of_its_directory(world, root_user):
    as_root("chown", f"{NOBODY}:{NOBODY}", str(world.path.parent), otherwise="nobody else may give files away")
    script = f"from dibs.brokers import connect; connect({world.url!r}).queues()"

    as_root(sys.executable, "-c", script, otherwise="nobody else may give files away")

    try:
        as_root("chmod", "755", str(world.path.parent), otherwise="nobody else may give files away")
        assert {path.stat().st_uid for path in world.path.parent.iterdir()} == {NOBODY}
    finally:
        as_root("chown", "-R", str(os.getuid()), str(world.path.parent), otherwise="nobody else may give files away")


@pytest.mark.parametrize("suffix", ["", "-run"])
def test_a_file_that_belongs_to_root_gets_the_command_that_hands_it_over(world, root_user, suffix):
    world.open().queues()
    world.restart()
    as_root("chown", "-R", "0", f"{world.path}{suffix}", otherwise="nobody else may take files")

    said = refusal_as_nobody(world.url)

    as_root("chown", "-R", str(os.getuid()), f"{world.path}{suffix}", otherwise="nobody else may take files")
    assert f"{world.path}{suffix} belongs to root" in said
    assert said.endswith(f"sudo chown -R {NOBODY} {world.path}*")


def test_the_doctor_hands_a_database_that_root_restored_back_to_its_user(world, root_user):
    world.open().queues()
    world.restart()
    as_root("chown", "-R", str(NOBODY), f"{world.path}-run", otherwise="nobody else may take files")
    as_root("chown", "0", str(world.path), otherwise="nobody else may take files")

    findings = diagnose(DoctorSnapshot(diagnostics=world.open().examine(), now=0, version="1.0"))

    advice = {each.mend.split("  #")[0] for each in findings if each.name == "file-access"}
    assert advice == {f"sudo chown -R {NOBODY} {world.path}*"}


def test_a_directory_that_root_made_for_its_database_is_named_too(world, root_user):
    world.open().queues()
    world.restart()
    as_root("chmod", "755", str(world.path.parent), otherwise="nobody else may take files")
    as_root("chown", "-R", "0", str(world.path.parent), otherwise="nobody else may take files")

    said = refusal_as_nobody(world.url)

    as_root("chown", "-R", str(os.getuid()), str(world.path.parent), otherwise="nobody else may take files")
    assert f"It also needs write access to the directory {world.path.parent}." in said
