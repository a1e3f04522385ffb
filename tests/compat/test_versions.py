"""Each released version and this one on the same broker: an upgrade, both side by side, and a rollback.

`make test-compat` runs the tests whose parameter `release` is the newest one, and `make test-older` the others. Both
install the released versions from the git history. A new feature adds its steps here.
"""

import json
import os
import re
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from tests.compat.releases import BROKERS, PYTHONS
from tests.support.evidence import events
from tests.support.waiting import until
from tests.support.workers import ROOT, Worker

APP = "tests.compat.program:app"
RESULTS = [2026] * 80 + [None] * 10
#: The releases that store nothing new on these brokers.
REPEATS = {("847c5f5d", "sqlite"), ("847c5f5d", "rabbitmq")}
on_each_broker = pytest.mark.parametrize(
    ("release", "shared_world"),
    [
        (release, broker)
        for release, brokers in BROKERS.items()
        for broker in brokers
        if (release, broker) not in REPEATS
    ],
    indirect=["shared_world"],
)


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


@pytest.mark.parametrize("release", PYTHONS)
def test_the_list_of_the_interface_has_all_of_the_released_version(tmp_path, release):
    old = Version("old", tmp_path, {}, release)

    released = old.python("-m", "tests.interface").splitlines()

    assert "site-packages" in old.python("-c", "import dibs; print(dibs.__file__)")
    listed = (ROOT / "tests/interface.txt").read_text().splitlines()
    now_optional = {re.sub(r"=None\b", "", line) for line in listed}  # a required parameter may gain a default
    assert set(released) - {*listed, *now_optional} == set()


@on_each_broker
def test_a_release_reads_and_finishes_what_this_version_stored(versions, tmp_path):
    read_and_finish(versions, tmp_path, "new", "old")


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


@on_each_broker
def test_both_versions_work_side_by_side_and_then_the_old_one_alone(versions, tmp_path):
    old, new = versions["old"], versions["new"]

    with old.worker(), new.worker(), ThreadPoolExecutor() as pool:
        results = list(pool.map(lambda name: versions[name].step("produce", name), versions))
        until(lambda: len(finished(tmp_path)) >= 200)
        until(lambda: [len(json.loads(each.dibs("workers", "--json"))) for each in (old, new)] == [2, 2])
    pairs = {(worker, key.partition("-")[0]) for worker in versions for key in finished(tmp_path, worker)}
    with old.worker():
        results.append(old.step("produce", "alone"))
        until(lambda: len(finished(tmp_path)) >= 300)

    assert results == [RESULTS] * 3
    assert pairs == {(worker, producer) for worker in versions for producer in versions}
    assert finished(tmp_path) == sorted(f"{name}-{number}" for name in (*versions, "alone") for number in range(100))
