"""A filter such as systemd's `SystemCallFilter=~memfd_create` kills a process that makes the call."""

import os
import subprocess
import sys

import pytest

PROGRAM = """
import ctypes, os, platform, struct
from dibs.system import shared_memory

MEMFD_CREATE = {"x86_64": 319, "aarch64": 279}[platform.machine()]
LOAD, IF_EQUAL, RETURN, ALLOW, KILL = 0x20, 0x15, 6, 0x7FFF0000, 0x80000000
SET_NO_NEW_PRIVS, SET_SECCOMP, FILTER = 38, 22, 2
steps = [(LOAD, 0, 0, 0), (IF_EQUAL, 0, 1, MEMFD_CREATE), (RETURN, 0, 0, KILL), (RETURN, 0, 0, ALLOW)]
code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
prctl = ctypes.CDLL(None).prctl
assert prctl(SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0
assert prctl(SET_SECCOMP, FILTER, struct.pack("HP", len(steps), ctypes.addressof(code)), 0, 0) == 0
print(os.fstat(shared_memory.create(4096)).st_size)
"""


@pytest.mark.skipif(not hasattr(os, "O_TMPFILE"), reason="shared memory needs O_TMPFILE")
def test_a_worker_gets_shared_memory_under_a_filter_on_memfd_create(tmp_path):
    assert subprocess.check_output([sys.executable, "-c", PROGRAM], cwd=tmp_path, text=True) == "4096\n"
