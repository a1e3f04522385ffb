"""Facts about this machine and its processes."""

import mmap
import os
import signal
import socket

import pytest

from dibs.system import cpus, identity, processes
from tests.support.waiting import until


def test_identities_agree_between_processes(start):
    script = "from dibs.system.identity import *; print(host_name(), boot_id(), user_id(), parent_pid(), end='')"

    said = start(script).first_line.split()

    assert said == [socket.gethostname(), identity.boot_id(), str(os.geteuid()), str(os.getpid())]


def test_a_stopped_process_is_recognised_whatever_its_name(start):
    process = start("open('/proc/self/comm', 'wb', buffering=0).write(b'a) T (\\xff')")
    assert not processes.is_stopped(process.pid)

    process.send_signal(signal.SIGSTOP)

    until(lambda: processes.is_stopped(process.pid))
    assert processes.is_running(process.pid)


def test_a_process_that_is_gone_has_no_facts(start):
    process = start("")

    process.kill()
    process.wait()

    assert not processes.is_running(process.pid)
    assert not processes.is_stopped(process.pid)
    assert processes.resident_bytes(process.pid) == 0
    assert processes.find_group(process.pid) == {}


def test_memory_is_measured_in_bytes_from_inside_and_outside(start):
    script = """
from dibs.system.processes import MemoryGauge
gauge = MemoryGauge()
before, data = gauge.read(), b"x" * 30_000_000
print(gauge.read() - before, end="")
"""

    process = start(script)

    assert processes.reports_memory()
    assert 25_000_000 < int(process.first_line) < 35_000_000
    assert 30_000_000 < processes.resident_bytes(process.pid) < 200_000_000


def test_open_and_removed_files_are_found(tmp_path):
    path = tmp_path / "file"
    path.write_bytes(b"x")
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 1):
        assert str(path) in processes.open_paths()
        assert not processes.maps_removed_file(str(path))

        path.unlink()

        assert processes.maps_removed_file(str(path))


@pytest.mark.parametrize(("quota", "usable"), [(None, 8), (0.5, 1), (1.0, 1), (2.5, 3), (100.0, 8)], ids=str)
def test_usable_cpus_are_those_of_affinity_and_quota(monkeypatch, quota, usable):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(8)))
    monkeypatch.setattr(cpus, "_cgroup_quota", lambda: quota)

    assert cpus.usable_cpus() == usable
