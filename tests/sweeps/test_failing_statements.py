"""Each statement of a worker's life fails in turn, once and for good, with each kind of error.

The worker recovers, or it buries that job and goes on, or it is unhealthy or exits and says why. It is never stuck
and healthy, and once the fault has ended, it finishes all jobs. The statements of a call inside the application's
transaction fail in turn too.
"""

import itertools
import json
import os
import re
import subprocess
import sys
import tempfile
import threading
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import NamedTuple

import pytest

from dibs import UnknownJob
from dibs.brokers.sql.flows import cancel_backlog
from tests.support.grouping import grouping_fixture, is_on  # noqa: F401
from tests.support.waiting import until
from tests.support.workers import ROOT
from tests.support.worlds_postgres import PostgresWorld
from tests.support.worlds_sqlite import SqliteWorld
from tests.sweeps import in_transaction
from tests.sweeps.statements.tasks import EXPECTED, make_app
from tests.sweeps.statements.worker import ERRORS, INJECTED, SEEN

pytestmark = pytest.mark.sweep

SAMPLE, THREADS = 3, 3
PATIENCE = 60
#: A restart cannot cure these, so /healthz may stay well.
EXTERNAL = {"busy", "full", "cut"}
#: Only these may bury a job.
REJECTIONS = {"rejected", "cancelled"}
BURIED = "outcome could not be stored"
#: On RabbitMQ, a worker still runs jobs if it may not read the control stream, or write to the ledger.
UNHEEDED, UNRECORDED = "ignores pauses and cancellations", "are not recorded by this process"
JOBS = [("plain", "plain"), ("flaky",), ("doomed",), ("split",), ("limited", 0), ("limited", 1)]
JOBS += [("covering", 0), ("covering", 1), ("changed", 0), ("changed", 1), ("saving",)]


class Point(NamedTuple):
    statement: str | None
    error: str
    once: bool


class Life:
    """A worker with one job of each kind, and the service manager that restarts it."""

    def __init__(self, world, point, directory):
        self.point = point
        self._world = world
        self._plan, self._log, self._marks = directory / "plan.json", directory / "log", directory / "marks"
        self._marks.mkdir()
        self._plan.write_text(json.dumps({"broker": world.name, "groups": is_on(), **point._asdict()}))
        self._namespace = getattr(world, "namespace", "")
        self.app = make_app(world.url, self._namespace, is_outdated=True)
        self.process = self._cancelled = None
        self._was_stopped = False

    def enqueue(self, task, *arguments):
        self.app.get_task(task).enqueue(*arguments)

    def cancel_flow(self):
        """Cancel a flow, and leave its batches to the worker. See `caller_dies`."""
        plain = self.app.get_task("plain")
        self._cancelled = plain.using(after=[plain.prepare("input") for _ in range(4)]).enqueue("cancelled")
        self._cancelled.cancel()

    def start(self):
        program = ["-m", "tests.sweeps.statements.worker", self._plan] if self._plan.exists() else ["-m", "dibs"]
        options = ["tests.sweeps.statements.tasks:app", "-p", "1", "--metrics", "0", "--url", self._world.url]
        env = os.environ | {"SWEEP_NAMESPACE": self._namespace, "SWEEP_MARKS": str(self._marks)}
        with self._log.open("ab") as log:
            command = [sys.executable, *program, "worker", *options, "--grace", "2"]
            self.process = subprocess.Popen(command, stdout=log, stderr=log, env=env, cwd=ROOT)

    def heal(self):
        self._plan.unlink()

    @property
    def log(self):
        return self._log.read_text()

    @property
    def has_exited(self):
        """Whether the worker has failed. After the stop that the task `saving` causes, it is started again."""
        if self.process.poll() == 0 and not self._was_stopped and (self._marks / "stopped").exists():
            self._was_stopped = True
            self.start()
        return self.process.returncode is not None

    def has_finished(self):
        """Tell whether all jobs have run, and then one more."""
        marks = {path.name for path in self._marks.iterdir()}
        if "asked" not in marks and (marks >= EXPECTED or BURIED in self.log):
            (self._marks / "asked").touch()
            self.enqueue("plain", "last")
        if "last" not in marks or any(queue.running for queue in self.app.broker.queues(["default"])):
            return False
        return self._has_cancel_ended() or BURIED in self.log

    def _has_cancel_ended(self):
        """Tell whether the cancelled flow is cancelled, or has met one of the limits of which a worker warns."""
        if (self._marks / "cancelled").exists():
            return UNHEEDED in self.log
        try:
            return self._cancelled.status() == "cancelled" or UNRECORDED in self.log
        except UnknownJob:  # on a full disk, SQLite's workers delete the finished jobs
            return (self._world.name, self.point.error) == ("sqlite", "full")

    def is_unhealthy(self):
        """Tell whether the probe for this kind of error fails, and the log has the cause."""
        log = self.log
        if not (INJECTED in log and re.search(r"(WARNING|ERROR) .*(error=|refuses)", log.partition(INJECTED)[2])):
            return False
        if "worker ready" not in log:  # it waits for the broker, and exits after a time
            return self.point.error in EXTERNAL or self._world.name == "rabbitmq"
        is_external = self.point.error in EXTERNAL or self._world.name == "rabbitmq"
        address = re.findall(r"(http://\S+)/metrics", log)[-1]
        try:
            urllib.request.urlopen(address + ("/readyz" if is_external else "/healthz"), timeout=PATIENCE).close()
        except urllib.error.HTTPError as error:
            error.close()
            return True
        except OSError:
            return False  # it has just exited
        return False

    def run(self):
        for job in JOBS:
            self.enqueue(*job)
        self.cancel_flow()
        self.start()
        is_lasting = not self.point.once
        until(lambda: self.has_exited or self.has_finished() or (is_lasting and self.is_unhealthy()), within=PATIENCE)
        if self.has_exited or not self.has_finished():
            self.heal()
            until(self._recovers, within=PATIENCE)
        self.process.terminate()
        self.process.wait(PATIENCE)
        assert not (self._marks / "skipped").exists()
        assert "Traceback" not in self.log.replace("    Traceback", "")
        assert BURIED not in self.log or (is_lasting and self.point.error in REJECTIONS)

    def _recovers(self):
        if self.has_exited:
            assert self.process.returncode == 1
            assert "dibs: " in self.log
            self.start()
        return self.has_finished()


@contextmanager
def living(make_world, point):
    with tempfile.TemporaryDirectory() as folder, closing(make_world(Path(folder))) as world:
        life = Life(world, point, Path(folder))
        try:
            yield life
        finally:
            life.app.close()
            if life.process is not None:
                life.process.kill()
                life.process.wait()


def find_failure(make_world, point):
    with living(make_world, point) as life:
        try:
            life.run()
        except (AssertionError, subprocess.TimeoutExpired) as error:
            return f"{point}: {error}\n{life.log[-1500:]}"
    return None


def find_points(make_world, broker):
    with living(make_world, Point(None, "", True)) as life:
        life.run()
        statements = sorted(set(re.findall(f"{SEEN}(.*)", life.log)))
    return [Point(*values) for values in itertools.product(statements, ERRORS[broker], (True, False))]


def world_maker(broker, request):
    if broker == "sqlite":
        return SqliteWorld
    if broker == "postgres":
        server, template = map(request.getfixturevalue, ("postgres_server", "installed_template"))
        return lambda _: PostgresWorld(server, template=template)
    from tests.support.worlds_rabbitmq import RabbitWorld

    node = request.getfixturevalue("rabbit_node")
    return lambda _: RabbitWorld(node)


def find_failures(make_world, points):
    """Try several points at a time. Each is drawn only when a thread is free for it."""
    free, futures = threading.Semaphore(THREADS - 1), []
    with ThreadPoolExecutor(THREADS) as pool:
        for point in points:
            futures.append(pool.submit(find_failure, make_world, point))
            futures[-1].add_done_callback(lambda _: free.release())
            free.acquire()
    return [future.result() for future in futures if future.result()]


@pytest.fixture(autouse=True)
def caller_dies(monkeypatch):
    """A flow of five jobs is cancelled in batches, and the caller runs none of them."""
    monkeypatch.setattr(cancel_backlog, "BATCH", 1)
    monkeypatch.setattr("dibs.brokers.sql.admin.admin.complete_cancels", lambda *_: None)


@pytest.mark.parametrize("broker", ["sqlite", "postgres", "rabbitmq"])
def test_a_worker_is_never_stuck_and_healthy(broker, request, draw):
    make_world = world_maker(broker, request)
    points = find_points(make_world, broker)

    failures = find_failures(make_world, draw.cases("statements", points, SAMPLE))

    assert len(points) > 100
    assert not failures, "\n\n".join(failures)


@pytest.mark.parametrize("world", ["sqlite", "postgres"], indirect=True)
def test_no_failing_statement_loses_a_transaction_in_silence(world, draw):
    assert in_transaction.sweep("statements", world.url, draw) == (0, "")
