"""Wake-ups within a process and between processes never block their sender."""

import os
import stat
from contextlib import closing

import pytest

from dibs.process.readable import is_readable
from dibs.system.fifos import FifoWatch, poke
from dibs.system.polling import Waker, poll_for
from tests.support.waiting import TIMEOUT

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
        assert is_readable(waker, 0)

        waker.clear()
        assert not is_readable(waker, 0)


def test_a_poll_returns_only_the_readable_descriptors():
    with closing(Waker()) as quiet, closing(Waker()) as woken:
        waiting = poll_for(quiet, woken.fileno())
        assert not waiting.poll(0)

        woken.wake()

        assert [descriptor for descriptor, _ in waiting.poll(None)] == [woken.fileno()]


def test_pokes_arrive_once(watch, tmp_path):
    poke(tmp_path / "own", b"a")
    poke(f"{tmp_path}/own", b"b")

    assert is_readable(watch, 0)
    assert watch.drain() == (b"ab", False)
    assert watch.drain() == (b"", False)
    assert (tmp_path / "own").stat().st_mode == stat.S_IFIFO | 0o600


def test_a_poke_of_a_full_abandoned_or_missing_fifo_is_dropped(watch, tmp_path):
    FifoWatch(tmp_path / "abandoned").close()
    os.write(watch.keep_open()[0], bytes(MANY))

    for name in ("own", "abandoned", "missing"):
        poke(tmp_path / name, b"a")

    assert b"a" not in watch.drain()[0]
    assert not (tmp_path / "missing").exists()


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
