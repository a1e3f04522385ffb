"""Runs the programs and workers of a released version, or of this one."""

import json
import os
import signal
import subprocess
import sys
from contextlib import contextmanager

from tests.compat.releases import PYTHONS
from tests.support.evidence import events
from tests.support.waiting import until
from tests.support.workers import ROOT, Worker

APP = "tests.compat.program:app"


class Version:
    """The programs of one version of dibs."""

    def __init__(self, name, folder, variables, release="0.1.0", program="tests.compat.program"):
        self._program = program
        self._python = sys.executable if name == "new" else PYTHONS[release]
        self._folder = folder
        self._env = os.environ | variables | {"DIBS_TEST_VERSION": name, "DIBS_TEST_FOLDER": str(folder)}

    def python(self, *arguments):
        command = [self._python, *arguments]
        return subprocess.run(command, env=self._env, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True).stdout

    def dibs(self, *arguments):
        return self.python("-m", "dibs", *arguments)

    def step(self, *arguments):
        return json.loads(self.python("-m", self._program, *arguments))

    def start(self, app, *options):
        return Worker(app, "-p", "1", *options, directory=self._folder / "logs", env=self._env, python=self._python)

    @contextmanager
    def worker(self, app=APP, *options):
        with self.start(app, *options) as worker:
            yield worker.wait_ready()
            worker.signal(signal.SIGTERM)
            assert worker.wait() == 0


def finished(folder, version=None):
    return sorted(event.key for event in events(folder / "evidence.tsv", version))


def read_and_finish(versions, tmp_path, first, second):
    writer, reader = versions[first], versions[second]
    ended = ["done", "dead", "cancelled"]
    writer.step("store_ended")
    writer.dibs("worker", APP, "-p", "1", "--burst")
    writer.dibs("pause", "held")
    writer.step("store_waiting")
    assert writer.step("statuses", *ended) == ended

    assert reader.step("statuses", *ended, "ready", "tomorrow") == [*ended, "ready", "delayed"]
    assert reader.dibs("result", "done") == "2026\n"
    assert "ValueError: not fixed" in reader.dibs("dead", "show", "dead")
    with reader.worker():
        until(lambda: len(finished(tmp_path, second)) >= 3)
        assert finished(tmp_path, second) == ["delayed", "plain", "ready"]
        (tmp_path / "fixed").touch()
        reader.dibs("dead", "replay", "dead", "--yes")
        reader.dibs("resume", "held")
        until(lambda: len(finished(tmp_path, second)) >= 5)

    assert finished(tmp_path) == ["dead", "delayed", "done", "paused", "plain", "ready"]
    for version in (reader, writer):
        assert version.step("statuses", "dead", "delayed", "paused", "withdrawn") == [*["done"] * 3, "cancelled"]
        assert "done" in version.dibs("job", "dead")
