"""A Python that was built for an old glibc, such as conda's 3.12.3, lacks some names that Linux has."""

import os
import signal
import subprocess
import sys
import time
from types import SimpleNamespace

import pytest

from dibs.system.processes import ticks_since_boot

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has these names")


def test_the_time_since_boot_needs_no_name_for_its_clock(monkeypatch):
    before = ticks_since_boot()
    monkeypatch.delattr(time, "CLOCK_BOOTTIME", raising=False)

    ticks = ticks_since_boot()

    monkeypatch.undo()
    assert before <= ticks <= ticks_since_boot()


def test_chaos_kills_an_executor_without_pidfd_open(monkeypatch):
    from dibs.tools.chaos.processes import Processes

    monkeypatch.delattr(os, "pidfd_open", raising=False)
    processes = SimpleNamespace(_living={"worker": SimpleNamespace(pid=os.getpid())})

    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as executor:
        Processes.kill_executors(processes, "worker", [executor.pid])

    assert executor.returncode == -signal.SIGKILL
