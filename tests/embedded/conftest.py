"""Host programs as real processes, with an app whose jobs the test can hold and release."""

import os
import signal
import subprocess
import sys
import textwrap
from contextlib import ExitStack, suppress

import pytest

from tests.support.waiting import TIMEOUT, until
from tests.support.workers import is_alive

JOBS = """
import os, time
from dibs import Dibs, current_job
app = Dibs(namespace=os.environ.get("NAMESPACE", ""))

@app.task
def supervisor_pid():
    return os.getppid()

@app.task
def hold():
    print(f"holding attempt={current_job().attempt}", flush=True)
    while not os.path.exists("release"):
        time.sleep(0.02)
"""


class Project:
    """A directory with `jobs.py`, and the combined output of the programs that ran in it."""

    def __init__(self, directory, stack):
        self.directory = directory
        self.env = {}
        self._stack = stack
        self.write("jobs.py", JOBS)
        self.write("log", "")

    @property
    def log(self):
        return (self.directory / "log").read_text()

    @property
    def supervisors(self):
        return [int(rest.split()[0].rpartition(":")[2]) for rest in self.log.split("worker ready worker=")[1:]]

    def write(self, name, *parts):
        file = self.directory / name
        file.parent.mkdir(exist_ok=True)
        file.write_text("\n".join(map(textwrap.dedent, parts)))

    def start(self, *arguments, pass_fds=()):
        with (self.directory / "log").open("a") as log:
            process = subprocess.Popen(
                [sys.executable, *arguments],
                cwd=self.directory,
                env=os.environ | self.env,
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                start_new_session=True,
                pass_fds=pass_fds,
            )
        self._stack.callback(_kill, self._stack.enter_context(process))
        return process

    def host(self, code):
        self.write("host.py", "from jobs import *", "import asyncio, dibs, signal, sys", code)
        return self.start("-uWerror", "host.py")

    def run(self, code):
        return self.host(code).wait(3 * TIMEOUT)

    def wait_for(self, text, count=1):
        until(lambda: self.log.count(text) >= count)

    def has_worker(self):
        return any(map(is_alive, self.supervisors))


def _kill(process):
    if process.returncode is None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)


@pytest.fixture
def project(tmp_path):
    with ExitStack() as stack:
        project = Project(tmp_path, stack)
        yield project
    print(project.log)
    until(lambda: not project.has_worker())
