"""Wake-ups within a process and between processes never block their sender."""

import os
import socket
import stat
import sys
from contextlib import closing

import pytest

from dibs.system.fifos import REPORTS_DEATHS, FifoWatch, claim_fifo, poke
from dibs.system.polling import Waker, is_readable, poll_for, wait_for
from tests.support.waiting import TIMEOUT, until

OWNER = "import pathlib; from dibs.system.fifos import *; own = FifoWatch(pathlib.Path(sys.argv[1]))"
#: More one-byte writes than a pipe holds.
MANY = 70_000


@pytest.fixture
def watch(tmp_path):
    with closing(FifoWatch(tmp_path / "own")) as watch:
        yield watch


def test_a_waker_is_readable_from_wake_until_clear():
    with closing(Waker()) as waker:
        waker.clear()
        assert not is_readable(waker, 0)

        for _ in range(MANY):
            waker.wake()
        assert is_readable(waker, TIMEOUT)

        waker.clear()
        assert not is_readable(waker, 0)


def test_a_wake_up_that_is_cleared_at_once_leaves_nothing_behind():
    with closing(Waker()) as waker:
        for _ in range(100):
            waker.wake()
            waker.clear()
        assert not is_readable(waker, 0)

        waker.wake()

        assert is_readable(waker, TIMEOUT)


def test_a_socket_is_ready_when_it_can_be_written_or_its_peer_has_closed():
    ours, theirs = socket.socketpair()
    with ours, theirs:
        assert not wait_for(ours.fileno(), 0)
        assert wait_for(ours.fileno(), TIMEOUT, or_writable=True)

        theirs.close()

        assert wait_for(ours.fileno(), TIMEOUT)


def test_a_poll_returns_only_the_readable_descriptors():
    with closing(Waker()) as quiet, closing(Waker()) as woken:
        waiting = poll_for(quiet, woken.fileno())
        assert not waiting.poll(0)

        woken.wake()

        assert [descriptor for descriptor, _ in waiting.poll(None)] == [woken.fileno()]


def test_pokes_arrive_once(watch, tmp_path):
    received = bytearray()

    poke(tmp_path / "own", b"a")
    poke(f"{tmp_path}/own", b"b")

    assert is_readable(watch, TIMEOUT)
    until(lambda: received.extend(watch.drain()[0]) or len(received) >= 2)
    assert received == b"ab"
    assert watch.drain() == (b"", False)


def test_a_poke_of_an_abandoned_or_missing_fifo_is_dropped(tmp_path):
    FifoWatch(tmp_path / "abandoned").close()

    for name in ("abandoned", "missing"):
        poke(tmp_path / name, b"a")

    assert not (tmp_path / "missing").exists()
    with closing(FifoWatch(tmp_path / "abandoned")) as successor:
        assert successor.drain() == (b"", False)


def test_a_claimed_fifo_has_one_owner_until_that_is_killed(tmp_path, start):
    path = tmp_path / "slot"
    owner = start(OWNER.replace("FifoWatch", "claim_fifo"), path)
    assert claim_fifo(path) is None

    owner.kill()
    owner.wait()

    with closing(claim_fifo(path)) as fifo:
        assert claim_fifo(path) is None
        for wake in (fifo.wake, lambda: poke(path, b"a")):
            assert not is_readable(fifo, 0)
            wake()
            assert is_readable(fifo, TIMEOUT)
            assert len(fifo.clear()) == 1


if sys.platform != "win32":

    def test_a_fifo_is_private_and_drops_a_poke_while_it_is_full(watch, tmp_path):
        os.write(*watch.keep_open(), bytes(MANY))

        poke(tmp_path / "own", b"a")

        assert b"a" not in watch.drain()[0]
        assert (tmp_path / "own").stat().st_mode == stat.S_IFIFO | 0o600


if REPORTS_DEATHS:

    def test_a_death_is_reported_once_and_a_peers_poke_never(watch, tmp_path, start):
        owner = start(OWNER, tmp_path / "peer")
        (tmp_path / "plain").touch()
        watch.watch([tmp_path / "missing", tmp_path / "plain", tmp_path / "peer"])
        poke(tmp_path / "peer", b"a")
        assert not is_readable(watch, 0)

        owner.kill()

        assert is_readable(watch, TIMEOUT)
        assert watch.drain() == (b"", True)
        assert not is_readable(watch, 0)

    def test_a_death_is_not_reported_after_the_watch_has_ended(watch, tmp_path, start):
        owner = start(OWNER, tmp_path / "peer")
        watch.watch([tmp_path / "peer"])
        watch.watch([])

        owner.kill()
        owner.wait()

        assert watch.drain() == (b"", False)
