"""Turns on a shared pipe, and single keys from a terminal."""

import os
import termios
from contextlib import closing, suppress

import pytest

from dibs.system import pipes
from dibs.system.polling import Waker, open_pipe
from dibs.system.terminal import read_single_keys, wait_for_key
from tests.support.waiting import TIMEOUT


@pytest.fixture
def pipe():
    ends = open_pipe()
    yield ends
    for end in ends:
        os.close(end)


@pytest.fixture
def terminal():
    ends = os.openpty()
    yield ends
    for end in ends:
        os.close(end)


def test_a_byte_of_a_pipe_is_locked_until_its_holder_dies(pipe, start):
    holder = start("from dibs.system.pipes import lock_byte; lock_byte(int(sys.argv[1]), 0)", pipe[1], pass_fds=pipe)

    pipes.lock_byte(pipe[1], 1)
    pipes.unlock_bytes(pipe[1], 0, 2)
    with pytest.raises(BlockingIOError):
        pipes.lock_byte(pipe[1], 0)

    holder.kill()
    holder.wait()
    pipes.lock_byte(pipe[1], 0)


@pytest.mark.parametrize("mark", pipes.MARKS, ids=str)
def test_a_mark_is_seen_by_the_other_writers(pipe, start, mark):
    assert pipes.get_mark(pipe[1]) == 0

    start("from dibs.system.pipes import set_mark; set_mark(*map(int, sys.argv[1:]))", pipe[1], mark, pass_fds=pipe)

    assert pipes.get_mark(pipe[1]) == mark


def test_a_full_pipe_has_room_after_a_read(pipe):
    with suppress(BlockingIOError):
        while True:
            os.write(pipe[1], bytes(pipes.ATOMIC_BYTES))
    assert not pipes.has_room(pipe[1], 0)

    os.read(pipe[0], 65536)

    assert pipes.has_room(pipe[1], 0)


def test_a_key_arrives_without_a_line_break_until_the_terminal_is_restored(terminal):
    keyboard, ours = terminal
    before = termios.tcgetattr(ours)
    restore = read_single_keys(ours)

    os.write(keyboard, b"q")

    with closing(Waker()) as waker:
        assert wait_for_key(ours, waker, TIMEOUT)
    assert os.read(ours, 10) == b"q"
    restore()
    assert termios.tcgetattr(ours) == before


def test_a_wake_up_ends_the_wait_for_a_key(terminal):
    with closing(Waker()) as waker:
        waker.wake()

        assert not wait_for_key(terminal[1], waker, 3600)
