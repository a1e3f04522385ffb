"""The line in front of the write lock: fair, bounded, and never in the way of correctness."""

import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from dibs.brokers.sqlite.storage import fair_lock
from dibs.brokers.sqlite.storage.errors import Busy
from dibs.brokers.sqlite.storage.fair_lock import FairLock
from tests.support.waiting import until


@pytest.fixture
def lines(tmp_path: Path) -> Iterator[tuple[FairLock, FairLock]]:
    """The lines of two processes: each opens the files for itself."""
    one, other = FairLock(tmp_path), FairLock(tmp_path)
    yield one, other
    one.close()
    other.close()


def soon() -> float:
    """Return a deadline that nothing here should reach."""
    return time.monotonic() + 20.0


def in_turn(line: FairLock, done: list[str], name: str) -> threading.Thread:
    """Take a turn in a thread, and note its name inside."""

    def take() -> None:
        with line.turn(soon()):
            done.append(name)

    thread = threading.Thread(target=take)
    thread.start()
    return thread


def test_who_just_had_his_turn_cannot_jump_ahead_of_who_waits(lines: tuple[FairLock, FairLock]) -> None:
    one, other = lines
    done: list[str] = []

    with one.turn(soon()):
        waiting = in_turn(other, done, "other")
        until(lambda: other._waiting is not None and not one._try_lock())
    with one.turn(soon()):
        done.append("one")
    waiting.join()

    assert done == ["other", "one"]


def test_a_stuck_line_is_passed_over_with_one_thread_however_often(
    lines: tuple[FairLock, FairLock], monkeypatch: pytest.MonkeyPatch
) -> None:
    one, other = lines
    monkeypatch.setattr(fair_lock, "_TIMEOUT", 0.01)
    other._timeout = 0.01
    before = set(threading.enumerate())

    with one.turn(soon()):
        for _ in range(5):
            with other.turn(soon()):
                pass

        assert len(set(threading.enumerate()) - before) == 1
    until(lambda: set(threading.enumerate()) <= before)


def test_a_line_that_moves_again_is_waited_in_again(lines: tuple[FairLock, FairLock]) -> None:
    one, other = lines
    other._timeout = 0.01
    with one.turn(soon()), other.turn(soon()):
        place = other._waiting
    assert place is not None
    until(lambda: place.is_over)
    done: list[str] = []

    with one.turn(soon()):
        waiting = in_turn(other, done, "other")
        until(lambda: other._waiting is not place)
        time.sleep(0.05)  # longer than the short timeout
        assert done == []
    waiting.join()

    assert done == ["other"]


def test_a_place_that_is_reached_while_nobody_wants_it_is_given_up(lines: tuple[FairLock, FairLock]) -> None:
    one, other = lines
    other._timeout = 0.01

    with one.turn(soon()), other.turn(soon()):
        pass

    until(one._try_lock)


def test_a_line_whose_files_were_removed_is_passed_over(lines: tuple[FairLock, FairLock], tmp_path: Path) -> None:
    one, other = lines
    for path in tmp_path.iterdir():
        path.unlink()
    tmp_path.rmdir()

    with one.turn(soon()), other.turn(soon()):
        pass


def test_a_line_is_passed_over_where_no_thread_can_wait_in_it(
    lines: tuple[FairLock, FairLock], monkeypatch: pytest.MonkeyPatch
) -> None:
    one, other = lines

    def fail(_: object) -> None:  # as from Python 3.12 on when it ends
        raise RuntimeError("can't create new thread at interpreter shutdown")

    monkeypatch.setattr(fair_lock._Waiter, "start", fail)

    with one.turn(soon()), other.turn(soon()):
        pass


def test_threads_of_one_process_wait_no_longer_than_they_may(lines: tuple[FairLock, FairLock]) -> None:
    one, _ = lines

    with ThreadPoolExecutor() as pool, one.turn(soon()), pytest.raises(Busy):
        pool.submit(one.turn(time.monotonic() + 0.01).__enter__).result()
