"""A child gets its descriptors, reports how it ended, and does not outlive its parent."""

import os
import signal
import socket
import sys
from contextlib import closing, contextmanager

import pytest

from dibs.system.children import ProcessGroup
from dibs.system.parent import receive_descriptors
from dibs.system.processes import find_group, is_listed, is_running, ticks_since_boot
from tests.support.waiting import TIMEOUT, until

#: Starts a grandchild, and sends its pid.
PARENT_OF_ONE = """
import subprocess
channel.send(str(subprocess.Popen(["sleep", "600"]).pid).encode())
time.sleep(600)
"""


def command_for(script, channel):
    return [sys.executable, "-c", f"import os, socket, time; channel = socket.socket(fileno={channel})\n{script}"]


@contextmanager
def running(script):
    ours, theirs = socket.socketpair()
    ours.settimeout(TIMEOUT)
    with ours, theirs, closing(ProcessGroup(command_for(script, theirs.fileno()), [theirs.fileno()])) as group:
        yield group, ours


def test_a_child_keeps_its_pid_until_it_is_reaped():
    with running("channel.recv(1); os._exit(7)") as (group, channel):
        assert os.getsid(group.pid) == group.pid
        assert not group.has_exited()

        channel.send(b"x")

        assert group.has_exited(is_waiting=True)
        assert is_listed(group.pid)
        assert not is_running(group.pid)
        code, peak_bytes = group.reap()
        assert code == 7
        assert peak_bytes > 1_000_000
        assert not is_listed(group.pid)


def test_a_kill_ends_the_whole_group():
    before = ticks_since_boot()
    with running(PARENT_OF_ONE) as (group, channel):
        grandchild = int(channel.recv(20))
        ((pid, member),) = find_group(group.pid).items()
        assert (pid, member.parent) == (grandchild, group.pid)
        assert before <= member.started <= ticks_since_boot()

        assert group.kill()

        assert group.reap().code == -signal.SIGKILL
        until(lambda: not is_running(grandchild))


def test_a_group_dies_with_the_process_that_started_it(start):
    script = """
from dibs.system.children import ProcessGroup
group = ProcessGroup(sys.argv[2:], [int(sys.argv[1])])
print(group.pid, end="")
"""
    ours, theirs = socket.socketpair()
    with ours, theirs:
        shared = theirs.fileno()
        parent = start(script, shared, *command_for(PARENT_OF_ONE, shared), pass_fds=[shared])
        pids = [int(parent.first_line), int(ours.recv(20))]
    assert all(map(is_running, pids))

    parent.kill()

    until(lambda: not any(map(is_running, pids)))


def test_a_child_can_ask_to_die_with_its_parent(start):
    child = (
        "import time; from dibs.system.parent import die_with_parent as d; d(); print(flush=True); time.sleep(600)"
    )
    script = """
import subprocess
child = subprocess.Popen([sys.executable, "-c", sys.argv[1]], stdout=subprocess.PIPE)
child.stdout.readline()
print(child.pid, end="")
"""
    parent = start(script, child)
    assert is_running(int(parent.first_line))

    parent.kill()

    until(lambda: not is_running(int(parent.first_line)))


def test_waking_interrupts_a_blocking_call():
    script = """
import signal
from dibs.system.signals import WAKING
signal.signal(WAKING, lambda *_: os._exit(3))
channel.send(b"x")
time.sleep(600)
"""
    with running(script) as (group, channel):
        channel.recv(1)

        until(lambda: group.wake() or group.has_exited())

        assert group.reap().code == 3


def test_a_program_that_cannot_start_raises(tmp_path):
    with pytest.raises(FileNotFoundError):
        ProcessGroup([str(tmp_path / "missing")], [])


def test_a_descriptor_is_received_with_its_bytes(tmp_path):
    ours, theirs = socket.socketpair()
    with ours, theirs, (tmp_path / "file").open("w") as file, running("") as (group, _):
        group.reap()
        group.send_descriptors(ours, b"keep", [file.fileno()])

        data, (received,) = receive_descriptors(theirs, 100, 4)

        assert data == b"keep"
        assert os.path.sameopenfile(received, file.fileno())
        assert not os.get_inheritable(received)
        os.close(received)


@pytest.mark.parametrize(("wanted", "limit"), [(50, 100), (150, 150), (500, 200)])
def test_the_limit_of_open_files_rises_as_far_as_needed_and_permitted(start, wanted, limit):
    script = """
import resource
from dibs.system.children import allow_descriptors
resource.setrlimit(resource.RLIMIT_NOFILE, (100, 200))
allow_descriptors(int(sys.argv[1]))
print(resource.getrlimit(resource.RLIMIT_NOFILE)[0], end="")
"""

    assert int(start(script, wanted).first_line) == limit


def test_a_replacement_keeps_the_pid(start):
    script = """
from dibs.system.children import replace_process
replace_process(["/bin/sh", "-c", "echo $$ $WORD"], {"WORD": "given"})
"""

    process = start(script)

    assert process.first_line == f"{process.pid} given\n"
