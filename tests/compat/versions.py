"""Runs the programs and workers of a released version, or of this one."""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager

from tests.compat.releases import PYTHONS
from tests.support.workers import ROOT, Worker


class Version:
    """The programs of a release, or with None of this version."""

    def __init__(self, release, folder, variables):
        self._python = PYTHONS[release] if release else sys.executable
        self._folder = folder
        self._env = os.environ | variables

    def python(self, *arguments):
        command = [self._python, *arguments]
        return subprocess.run(command, env=self._env, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True).stdout

    def talk_to(self, *arguments):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        return subprocess.Popen([self._python, *arguments], env=self._env, cwd=ROOT, text=True, **pipes)

    def dibs(self, *arguments):
        return self.python("-m", "dibs", *arguments)

    def start(self, app, *options):
        return Worker(app, "-p", "1", *options, directory=self._folder / "logs", env=self._env, python=self._python)

    @contextmanager
    def worker(self, app, *options):
        with self.start(app, *options) as worker:
            yield worker.wait_ready()
            worker.signal(signal.SIGTERM)
            assert worker.wait() == 0
