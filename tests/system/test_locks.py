"""File locks exclude other open files, and end with their last holder."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from dibs.system.locks import lock, lock_holders, take_presence, try_lock, unlock
from tests.support.waiting import TIMEOUT


@pytest.fixture
def path(tmp_path):
    (tmp_path / "lock").touch()
    return tmp_path / "lock"


def test_a_lock_excludes_another_open_file_of_the_same_process(path):
    with path.open("r+") as first, path.open("r+") as second:
        assert try_lock(first.fileno())
        assert not try_lock(second.fileno())

        unlock(first.fileno())

        assert try_lock(second.fileno())


def test_a_waiting_lock_is_taken_when_its_holder_is_killed(path, start):
    holder = start("from dibs.system.locks import lock; lock(os.open(sys.argv[1], os.O_RDWR))", path)
    with path.open("r+") as waiter, path.open("r+") as other, ThreadPoolExecutor() as threads:
        assert not try_lock(other.fileno())
        waiting = threads.submit(lock, waiter.fileno())

        holder.kill()

        waiting.result(TIMEOUT)
        assert not try_lock(other.fileno())


def test_a_locked_file_can_be_read_and_closing_unlocks_it(path):
    path.write_bytes(b"content")
    with path.open("r+") as other:
        unlock(other.fileno())
        with path.open("r+") as first:
            lock(first.fileno())

            assert path.read_bytes() == b"content"

        assert try_lock(other.fileno())


def test_a_presence_lasts_until_its_last_holder_has_ended(path, start):
    first = take_presence(path)
    assert take_presence(path) is None
    assert not os.get_inheritable(first)
    heir = start("", stderr=first)
    os.close(first)
    assert take_presence(path) is None

    heir.kill()
    heir.wait()

    second = take_presence(path)
    assert second is not None
    os.close(second)


def test_the_file_of_a_presence_can_be_examined_and_removed(path):
    descriptor = take_presence(path)
    assert os.path.samestat(path.stat(), os.fstat(descriptor))

    path.unlink()
    os.close(descriptor)

    with pytest.raises(FileNotFoundError) as raised:
        take_presence(path)
    assert raised.value.filename == str(path)


if sys.platform != "win32":

    def test_a_shared_lock_lasts_until_its_last_holder_has_ended(path, start):
        with path.open("r+") as first:
            lock(first.fileno())
            heir = start("", pass_fds=[first.fileno()])
        with path.open("r+") as other:
            assert not try_lock(other.fileno())

            heir.kill()
            heir.wait()

            assert try_lock(other.fileno())

    def test_unlocking_releases_a_shared_lock_for_all_holders(path, start):
        with path.open("r+") as first, path.open("r+") as other:
            lock(first.fileno())
            start("", pass_fds=[first.fileno()])

            unlock(first.fileno())

            assert try_lock(other.fileno())


if hasattr(os, "O_PATH"):

    def test_an_error_is_not_mistaken_for_a_held_lock(path):
        descriptor = os.open(path, os.O_PATH)

        with pytest.raises(OSError, match="Bad file descriptor"):
            try_lock(descriptor)

        os.close(descriptor)

    def test_the_holder_of_a_range_is_found_by_kind_and_bytes(path, start):
        holder = start("from dibs.system.locks import hold_read_lock; hold_read_lock(sys.argv[1], 10, 5)", path)

        assert lock_holders(path, "READ", range(14, 20)) == [holder.pid]
        assert lock_holders(path, "READ", range(15, 20)) == lock_holders(path, "READ", range(10)) == []
        assert lock_holders(path, "WRITE", range(20)) == []
        assert lock_holders(path.with_name("missing"), "READ", range(20)) == []
