"""Signals, fork handlers and the state of a process. Tests that change them run in a process of their own."""

import signal

from dibs.system import signals


def test_fork_handlers_run_in_their_own_process(start):
    script = """
from dibs.system.forks import at_fork
calls = []
at_fork(
    before=lambda: calls.append("before"),
    after_in_parent=lambda: calls.append("parent"),
    after_in_child=lambda: calls.append("child"),
)
if os.fork() == 0:
    print(*calls, end=", ", flush=True)
    os._exit(0)
os.wait()
print(*calls, end="")
"""

    assert start(script).first_line == "before child, before parent\n"


def test_a_signal_is_blocked_only_inside_the_block():
    with signals.blocked(signal.SIGTERM):
        assert signals.is_stop_blocked()

    assert not signals.is_stop_blocked()


def test_inherited_masks_and_ignored_stop_signals_are_reset(start):
    script = """
import signal
from dibs.system.signals import HANG_UP, reset_inherited, signal_self
signal.signal(HANG_UP, signal.SIG_IGN)
signal.pthread_sigmask(signal.SIG_BLOCK, {HANG_UP})
reset_inherited()
print(flush=True)
signal_self(HANG_UP)
os._exit(0)
"""

    assert start(script).wait() == -signals.HANG_UP


def test_only_later_timers_and_masks_are_undone(start):
    script = """
import signal
from dibs.system.state import SavedMask, SavedTimers
signal.setitimer(signal.ITIMER_PROF, 600)
timers, mask = SavedTimers(), SavedMask()
signal.alarm(600)
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
print(timers.restore(), timers.restore(), signal.getitimer(signal.ITIMER_PROF)[0] > 0, end=" ")
print(mask.restore(), mask.restore(), end="")
"""

    assert start(script).first_line == "1 0 True True False\n"


def test_a_directory_is_restored_after_it_was_renamed(start, tmp_path):
    script = """
from dibs.system.state import SavedDirectory
saved = SavedDirectory()
os.chdir("..")
os.rename("old", "new")
print(saved.is_current(), saved.restore(), saved.is_current(), os.path.basename(os.getcwd()), end="")
"""
    (tmp_path / "old").mkdir()

    assert start(script, cwd=tmp_path / "old").first_line == "False True True new\n"
