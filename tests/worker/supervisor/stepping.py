"""A real supervisor on SQLite that runs one turn at a time. The test plays its executors and moves its clock."""

import signal
import sys
import tempfile
import time
from contextlib import closing, contextmanager
from selectors import EVENT_READ
from unittest.mock import patch

from dibs import Dibs
from dibs.errors import BrokerBusy
from dibs.model.message import now_ms
from dibs.system import permits
from dibs.worker import report_mirror
from dibs.worker.frames import FrameReader, Ready, Returned, pack
from dibs.worker.options import WorkerOptions
from dibs.worker.supervisor import supervisor
from dibs.worker.supervisor.executors import handle
from dibs.worker.supervisor.executors.executor_process import ExecutorExit
from tests.support.waiting import job


class Clock:
    """Replaces the module `time` in the supervisor's package."""

    def __init__(self):
        self._now = time.monotonic()

    def monotonic(self):
        return self._now

    def sleep(self, seconds):
        self._now += seconds


class PlayedExecutor:
    """Replaces an `ExecutorProcess`. The socket, the permits and the mirror are real."""

    #: No process can have this id.
    pid = 2**30
    memory_bytes = started = 0

    def __init__(self, channels, *_, **__):
        self._channels = channels
        self._channels.theirs.setblocking(False)
        self.is_dead = False

    def start_jobs(self, count):
        assert len(permits.take(self._channels.permits, count)) == count

    def send(self, *frames):
        self._channels.theirs.sendall(pack(frames))

    def received(self, kind):
        """Return the frames of this kind that have arrived since the last call."""
        try:
            data = self._channels.theirs.recv(1 << 20)
        except BlockingIOError:
            return []
        return [frame for frame in FrameReader().feed(data) if type(frame) is kind]

    def send_mirror(self):
        with tempfile.TemporaryFile() as file:  # not every Python has shared memory
            file.truncate(report_mirror.BYTES)
            self.mirror = report_mirror.Mirror(file.fileno())
            return report_mirror.Mirror(file.fileno())

    def kill(self):
        self.is_dead = True
        self._channels.theirs.close()
        signal.raise_signal(signal.SIGCHLD)

    def reap(self, **_):
        return ExecutorExit(-9, 0) if self.is_dead else None

    def read_dump(self):
        return b""

    def close(self):
        self.mirror.close()

    def _ignore(self, *_):
        pass

    keep_open = wake = send_dump_pipe = ask_for_stacks = ask_for_dump = _ignore


class SteppedWorker:
    """A worker with one executor. Jobs are numbered from 1, and so are their first runs."""

    def __init__(self, world, monkeypatch, **options):
        self.clock = Clock()
        for name, module in sys.modules.copy().items():
            if name.startswith("dibs.worker.supervisor.") and getattr(module, "time", None) is time:
                monkeypatch.setattr(module, "time", self.clock)
        monkeypatch.setattr(handle, "ExecutorProcess", PlayedExecutor)
        monkeypatch.setattr(supervisor, "reap_orphans", lambda _: None)  # the children of pytest are not orphans
        monkeypatch.setattr(supervisor.Supervisor, "_timeout", lambda _: 0.0)
        self.broker = world.open()
        self.supervisor = supervisor.Supervisor(WorkerOptions(app="jobs:app", processes=1, **options))
        self._ready = _describe_app(world.url)
        self._count = 0
        self._has_exited = False

    @contextmanager
    def running(self):
        with self.supervisor._signals as signals:
            self.supervisor._selector.register(signals, EVENT_READ)
            try:
                self.start_executor()
                self.consumer = self.supervisor._client._consumer
                yield self
            finally:
                self.exit()

    def start_executor(self):
        """Let the newest executor finish its import."""
        self.turn()
        self.handle = self.supervisor._slots.executors[-1]
        self.executor = self.handle.process
        self.executor.send(self._ready)
        self.turn()

    def enqueue(self, **fields):
        self._count += 1
        self.broker.send([job("a", id=f"job-{self._count}", **({"task": "t"} | fields))])

    def assign(self, *, started, prefetched=0, **fields):
        for _ in range(started + prefetched):
            self.enqueue(**fields)
        self.handle.window.size = started + prefetched
        self.turn()
        assert len(self.handle.running) == started + prefetched
        self.executor.start_jobs(started)

    def turn(self, *, after=0.0):
        self.clock.sleep(after)
        self.supervisor._turn()

    def report(self, *frames):
        self.executor.send(*frames)
        self.turn()

    def stop(self):
        signal.raise_signal(signal.SIGTERM)
        self.turn()

    @property
    def must_exit(self):
        return self.supervisor._shutdown.must_exit(is_idle=self.supervisor._is_idle)

    def crash_executor(self):
        self.executor.kill()
        self.turn()

    @contextmanager
    def failing(self, *calls):
        """Make these methods of the consumer fail."""

        def fail(*_):
            raise BrokerBusy("on purpose")

        with patch.multiple(self.consumer, **dict.fromkeys(calls, fail)):
            yield

    def exit(self):
        """End as after the grace period."""
        if not self._has_exited:
            self._has_exited = True
            self.supervisor._clean_up()

    def info(self, number):
        return self.broker.ledger.job(f"job-{number}")

    def stored(self, field="status"):
        """Return this field of each job."""
        return [getattr(self.info(number + 1), field) for number in range(self._count)]


def _describe_app(url):
    with closing(Dibs(url)) as app:
        app.task(name="t", queue="a")(lambda: None)
        packed = {"schedules": app.schedules._pack(), "catalog": app.schedules._pack_catalog()}
        return Ready(url=url, namespace="", may_declare=True, queues=app.declared(), tasks=["t"], **packed)


def returned(number):
    """Return the report of a run whose result is its number."""
    return Returned(number, now_ms(), now_ms(), b"%d" % number, None)
