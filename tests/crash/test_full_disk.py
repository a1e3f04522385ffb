"""A volume that jobs or other files have filled: enqueues are refused, and the backlog can be finished or deleted."""

import os
import sqlite3
from contextlib import closing, suppress

import pytest
from msgspec.structs import replace

from dibs.brokers import connect
from dibs.errors import StoreUnusable
from dibs.model.message import now_ms
from dibs.model.selection import EVERY
from dibs.model.tracebacks import error_class
from dibs.outcome import Dead, Done, RetryIn, Run
from dibs.tools.doctor.diagnosis import diagnose
from dibs.tools.doctor.snapshot import DoctorSnapshot
from tests.support.rooted import as_root
from tests.support.waiting import job
from tests.support.worlds_sqlite import Process, SqliteWorld

FULL = "is full: nothing was stored"
TRACEBACK = "Traceback (most recent call last):\n" + '  File "shop.py", line 1\n' * 150 + "shop.Declined: no funds"


@pytest.fixture
def world(tmp_path):
    instead = "only a volume of its own can be filled"
    options = f"size=8m,uid={os.getuid()},mode=0700"
    as_root("mount", "-t", "tmpfs", "-o", options, "dibs-test", str(tmp_path), otherwise=instead)
    with closing(SqliteWorld(tmp_path)) as world:
        try:
            yield world
        finally:
            as_root("umount", "--lazy", str(tmp_path), otherwise=instead)


def a_job(size):
    return replace(job("a"), body=b"x" * size, keep=86_400_000)


def fill_with_jobs(world, size):
    """Enqueue until that is refused, close the database, and return the number of jobs."""
    broker, count, at_once = world.open(), 0, max(1, 50_000 // (size + 256))
    with suppress(StoreUnusable):
        while True:
            broker.send([a_job(size) for _ in range(at_once)])
            count += at_once
    world.restart()
    return count


def fill_with_another_file(world):
    with (world.path.parent / "log").open("ab", buffering=0) as file, suppress(OSError):
        while True:
            file.write(bytes(4096))


def drain(broker, outcome_of):
    """Settle jobs as a worker does until none is ready, and return the number of runs."""
    count = 0
    with closing(broker.consume(["a"], limit=256)) as consumer:
        while (got := consumer.receive(256)) or consumer.timeout() == 0:
            run = Run(now_ms(), now_ms())
            consumer.settle([(each, outcome_of(each.message, run)) for each in got])
            count += len(got)
    return count


def succeed(message, run):
    return Done(b"null", run=run)


def return_much(message, run):
    return Done(b"1" * 30_000, run=run)


def fail_twice(message, run):
    if message.attempt == 1:
        return RetryIn(0, replace(message, attempt=2, error=TRACEBACK), run)
    return Dead("failed", TRACEBACK, run=run)


@pytest.mark.parametrize(
    ("size", "outcome_of"), [(300, succeed), (10_000, succeed), (5000, return_much), (400_000, succeed)]
)
def test_a_backlog_that_filled_its_volume_drains_and_makes_room_for_new_jobs(world, size, outcome_of):
    count = fill_with_jobs(world, size)
    broker = world.open()
    with pytest.raises(StoreUnusable, match=FULL):
        broker.send([a_job(size + 100_000)])

    assert drain(broker, outcome_of) == count

    broker.check_storage()
    broker.send([a_job(10_000)])
    assert count * (size + 256) > 3_000_000


@pytest.mark.parametrize("size", [900, 10_000])
def test_a_backlog_that_fails_becomes_dead_letters_that_can_be_dropped(world, size):
    count = fill_with_jobs(world, size)
    broker = world.open()

    assert drain(broker, fail_twice) == 2 * count

    assert {error_class(letter.error) for letter in broker.each_dead("a")} == {"shop.Declined"}
    assert broker.drop("a", EVERY) == count
    broker.send([a_job(10_000)])


@pytest.mark.parametrize("size", [10, 10_000])
@pytest.mark.parametrize("is_shared", [False, True])
def test_a_backlog_that_filled_its_volume_is_purged(world, size, is_shared):
    count = fill_with_jobs(world, size)
    if is_shared:
        fill_with_another_file(world)
    broker = world.open()

    assert broker.purge("a", state="ready") == count

    broker.send([a_job(10_000)])


@pytest.mark.parametrize("size", [10, 10_000])
def test_a_backlog_that_filled_its_volume_is_cancelled(world, size):
    fill_with_jobs(world, size)
    with closing(sqlite3.connect(world.path)) as connection:
        ids = [each for (each,) in connection.execute("SELECT id FROM dibs_jobs")]
    fill_with_another_file(world)
    broker = world.open()

    assert broker.cancel(ids) == dict.fromkeys(ids, "cancelled")

    assert drain(broker, succeed) == 0


@pytest.mark.parametrize("size", [2000, 10_000, 400_000])
def test_the_jobs_of_a_killed_worker_are_taken_over_on_a_full_volume(world, size):
    count = fill_with_jobs(world, size)
    script = f"""
consumer, held = broker.consume(["a"], limit={count}), 0
while held < {count}:
    held += len(consumer.receive({count} - held))
say(held)
sys.stdin.read()
"""
    with Process(world.url, script) as process:
        assert process.heard() == str(count)
    fill_with_another_file(world)

    assert drain(world.open(), succeed) == count


def test_a_job_that_is_too_large_to_be_overwritten_is_purged_with_a_warning(world, caplog):
    world.open().send([a_job(2_500_000)])
    world.restart()
    fill_with_another_file(world)

    assert world.open().purge("a", state="ready") == 1
    assert "too full to overwrite" in caplog.text


@pytest.mark.parametrize("is_closed", [False, True])
@pytest.mark.parametrize("count", [5, 200])
def test_a_backlog_drains_on_a_volume_that_another_file_has_filled(world, count, is_closed):
    producer = world.open()
    for _ in range(count):
        producer.send([a_job(5000)])
    if is_closed:
        world.restart()
    fill_with_another_file(world)
    broker = world.open()

    with pytest.raises(StoreUnusable, match=FULL):
        broker.check_storage()
    with pytest.raises(StoreUnusable, match=FULL):
        broker.send([a_job(10)])
    assert drain(broker, succeed) == count

    (world.path.parent / "log").unlink()
    broker.check_storage()
    broker.send([a_job(10)])


def test_jobs_in_the_callers_transaction_leave_the_reserve_too(world):
    broker, count = world.open(), 0
    broker.queues()

    with closing(sqlite3.connect(world.path)) as connection, suppress(StoreUnusable):
        while True:
            with connection:
                broker.send_in(connection, [a_job(50_000)])
            count += 1

    assert drain(broker, succeed) == count > 0


def test_the_ballast_is_never_a_link_to_another_file(world):
    other = world.path.parent / "other"
    other.write_bytes(bytes(1000))
    broker = world.open()
    broker.queues()
    (world.path.parent / "dibs.db-run/ballast").symlink_to(other)

    broker.send([a_job(10)])

    assert other.stat().st_size == 1000


def use_up_inodes(volume):
    as_root("mount", "-o", "remount,nr_inodes=64", str(volume), otherwise="only root may limit a volume")
    with suppress(OSError):
        for number in range(64):
            (volume / str(number)).touch()


def make_read_only(volume):
    as_root("mount", "-o", "remount,ro", str(volume), otherwise="only root may limit a volume")


@pytest.mark.parametrize(
    ("spoil", "cause"), [(use_up_inodes, "no free inodes"), (make_read_only, "mounted read-only")]
)
def test_a_volume_that_takes_no_new_file_is_named_as_the_cause(world, spoil, cause):
    world.open().send([a_job(10)])
    world.restart()
    spoil(world.path.parent)

    with pytest.raises(StoreUnusable, match=cause):
        world.open().send([a_job(10)])
    with pytest.raises(StoreUnusable, match=cause):
        connect(f"{world.url}.new").queues()
    findings = diagnose(DoctorSnapshot(diagnostics=world.open().examine(), now=now_ms(), version="1.0"))

    assert [each.name for each in findings if cause in each.what] == ["store-unusable"]
    assert "file-access" not in [each.name for each in findings]
