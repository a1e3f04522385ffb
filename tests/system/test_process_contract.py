"""What a supervisor needs from child processes and signals, on every system."""

import os
import signal
import subprocess
import sys
from contextlib import closing, contextmanager, suppress

from dibs.system import permits
from dibs.system.children import KILLED, ProcessGroup, ask_to_stop, start_detached
from dibs.system.locks import take_presence
from dibs.system.processes import find_group, is_running, resident_bytes, ticks_since_boot
from dibs.system.signals import CHILD_EXIT
from dibs.system.sockets import connected_pair
from tests.support.waiting import TIMEOUT, until

#: Begins as an executor does. It loads `dibs.system` alone, which is several times faster than `import dibs`.
PRELUDE = f"""
import os, signal, socket, subprocess, sys, time, types
sys.modules["dibs"] = package = types.ModuleType("dibs")
package.__path__ = {list(sys.modules["dibs"].__path__)!r}
from dibs.system import parent, permits, signals
"""
CHILD = f"""{PRELUDE}
parent.die_with_parent()
signals.accept(signals.WAKING)
channel = socket.socket(fileno=parent.claim_socket(int(sys.argv[1])))
channel.recv(1)
"""
#: Starts a grandchild, sends its pid, and then keeps the interpreter lock.
PARENT_OF_ONE = """
sleeper = subprocess.Popen([sys._base_executable, "-c", "import time; time.sleep(600)"])
channel.send(str(sleeper.pid).encode())
sum(range(10**10))
"""


@contextmanager
def running(script, *inherited):
    ours, theirs = connected_pair()
    ours.settimeout(TIMEOUT)
    command = [sys.executable, "-c", CHILD + script, str(theirs.fileno()), *map(str, inherited)]
    with theirs:
        group = ProcessGroup(command, [theirs, *inherited])
    with ours, closing(group):
        try:
            ours.send(b"x")
            yield group, ours
        finally:
            if not hasattr(group, "ended"):
                end(group)


def end(group):
    group.kill()
    group.ended = group.reap()
    return group.ended


def test_an_exit_is_signalled_and_its_last_message_is_kept():
    exits = []
    former = signal.signal(CHILD_EXIT, lambda *_: exits.append(None))
    try:
        with running("channel.send(str(os.getpid()).encode()); os._exit(7)") as (group, channel):
            until(lambda: exits and group.has_exited())

            assert end(group).code == 7
            assert int(channel.recv(20)) == group.pid
    finally:
        signal.signal(CHILD_EXIT, former)


def test_a_kill_ends_the_child_and_the_processes_that_it_started():
    before = ticks_since_boot()
    with running(PARENT_OF_ONE) as (group, channel):
        grandchild = int(channel.recv(20))
        ((pid, member),) = find_group(group.pid).items()
        assert (pid, member.parent) == (grandchild, group.pid)
        assert before <= member.started
        assert not group.has_exited()

        assert group.kill()

        assert group.has_exited(is_waiting=True)
        assert end(group).code == KILLED
        until(lambda: not is_running(grandchild))


def test_killing_a_group_of_zombies_is_not_an_error():
    with closing(ProcessGroup([sys.executable, "-c", ""], [])) as group:
        until(lambda: not is_running(group.pid))

        assert end(group).code == 0


def test_a_busy_group_dies_with_the_process_that_started_it(start):
    script = f"""{PRELUDE}
from dibs.system.children import ProcessGroup
ours, theirs = socket.socketpair()
group = ProcessGroup([sys.executable, "-c", sys.argv[1], str(theirs.fileno())], [theirs])
ours.send(b"x")
print(group.pid, int(ours.recv(20)), end="")
"""
    parent = start(script, CHILD + PARENT_OF_ONE)
    pids = list(map(int, parent.first_line.split()))
    assert list(map(is_running, pids)) == [True, True]

    parent.kill()

    until(lambda: not any(map(is_running, pids)))


def test_a_child_has_no_input_and_no_children_at_first():
    script = """
from dibs.system.processes import find_group
channel.send(repr((sys.stdin.read(), find_group(os.getpid()))).encode())
"""
    with running(script) as (_, channel):
        assert channel.recv(200) == b"('', {})"


def test_waking_is_harmless_without_a_handler_and_interrupts_a_sleep_with_one():
    script = """
channel.send(b"x")
channel.recv(1)
signal.signal(signals.WAKING, lambda *_: os._exit(3))
time.sleep(600)
"""
    with running(script) as (group, channel):
        channel.recv(1)
        group.wake()
        channel.send(b"x")

        until(lambda: group.has_exited() or group.wake())

        assert end(group).code == 3


def test_a_lock_that_was_sent_lasts_until_the_child_dies(tmp_path):
    script = "channel.send(b'x'); channel.send(parent.receive_descriptors(channel, 9, 1)[0]); time.sleep(600)"
    (tmp_path / "lock").touch()
    lock = take_presence(tmp_path / "lock")
    with running(script) as (group, channel):
        channel.recv(1)
        group.send_descriptors(channel, b"keep", [lock])
        assert channel.recv(9) == b"keep"

        os.close(lock)

        assert take_presence(tmp_path / "lock") is None
    lock = take_presence(tmp_path / "lock")
    assert lock is not None
    os.close(lock)


def test_each_permit_goes_to_one_of_two_processes():
    script = """
taken = 0
while True:
    try:
        taken += len(permit := permits.take(int(sys.argv[2]), 1))
    except BlockingIOError:
        continue
    if not permit:
        break
    if taken == 1:
        channel.send(b"x")
channel.send(str(taken).encode())
"""
    taking, giving = permits.open_permits()
    with running(script, taking) as (_, channel):
        permits.give(giving, b"\0")
        channel.recv(1)
        recalled = 0
        for _ in range(200):
            permits.give(giving, bytes(10))
            with suppress(BlockingIOError):
                recalled += len(permits.take(taking, 5))
        permits.close(giving)

        assert recalled + int(channel.recv(20)) == 2001
    permits.close(taking)


def test_a_wait_ends_for_a_permit_that_is_there_and_for_a_message():
    (taking, giving), (ours, theirs) = permits.open_permits(), connected_pair()
    with ours, theirs:
        waiting = permits.poll_with_permits(ours.fileno(), taking)
        assert not waiting.poll(0)

        permits.give(giving, b"\7")
        assert [ready for ready, _ in waiting.poll(None)] == [taking]
        assert permits.take(taking, 9) == b"\7"

        theirs.send(b"x")
        assert [ready for ready, _ in waiting.poll(None)] == [ours.fileno()]
    permits.close(taking)
    permits.close(giving)


def test_a_request_to_stop_reaches_a_handler_and_then_ends_a_process_without_one(tmp_path):
    script = f"""{PRELUDE}
def stop(*_):
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    os.write(1, b"asked")  # the signal may interrupt the print below, which is not reentrant
signal.signal(signal.SIGTERM, stop)
signals.accept(signal.SIGTERM)
print("ready", flush=True)
while True:
    time.sleep(0.1)
"""
    said = tmp_path / "output"
    with said.open("wb") as output, start_detached([sys.executable, "-c", script], output=output) as process:
        try:
            for word in ("ready", "asked"):
                until(lambda word=word: word in said.read_text())
                ask_to_stop(process)

            assert process.wait(TIMEOUT) != 0
        finally:
            process.kill()


def test_a_replacement_gives_its_output_and_its_exit_status():
    script = f"""{PRELUDE}
from dibs.system.children import replace_process
program = "import os; print(os.environ['WORD']); raise SystemExit(5)"
replace_process([sys.executable, "-c", program], os.environ | {{"WORD": "given"}})
"""

    ran = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False)

    assert (ran.returncode, ran.stdout, ran.stderr) == (5, "given\n", "")


def test_a_replacement_ends_when_the_replaced_process_is_killed(start):
    script = f"""{PRELUDE}
from dibs.system.children import replace_process
program = "import os, time; print(os.getpid(), flush=True); time.sleep(600)"
replace_process([sys.executable, "-c", program], os.environ)
"""
    process = start(script)

    process.kill()

    until(lambda: not is_running(int(process.first_line)))


def test_memory_is_known_from_inside_and_outside():
    script = """
from dibs.system.processes import MemoryGauge
gauge = MemoryGauge()
before, data = gauge.read(), b"x" * 30_000_000
channel.send(str(gauge.read() - before).encode())
time.sleep(600)
"""
    with running(script) as (group, channel):
        assert 25_000_000 < int(channel.recv(20)) < 35_000_000
        assert resident_bytes(group.pid) > 30_000_000


def test_the_working_directory_is_restored(start, tmp_path):
    script = f"""{PRELUDE}
from dibs.system.state import SavedDirectory
saved = SavedDirectory()
os.chdir("..")
print(saved.is_current(), saved.restore(), saved.is_current(), end="")
"""

    assert start(script, cwd=tmp_path).first_line.split() == ["False", "True", "True"]
