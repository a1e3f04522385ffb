"""An executor's slots without an event loop: on the main thread, on threads, or on gevent's greenlets."""

import math
import threading
import time
from contextvars import copy_context
from typing import Any

from dibs.execution.lifespan import finish
from dibs.model.backoff import Backoff
from dibs.system.blocking import slices
from dibs.system.forks import at_fork
from dibs.worker.executor.executor import Executor, end_with
from dibs.worker.executor.greenlets import suspend_others
from dibs.worker.executor.ipc import SupervisorLink
from dibs.worker.executor.runs.interrupters import MainThreadInterrupter, ThreadInterrupter
from dibs.worker.frames import Start

#: The event of a readable descriptor in gevent's loop.
_GEVENT_READ = 1
#: Seconds below which a job is short: eight threads would gain less in that time than the switches cost.
_SHORT = 0.0002
#: Seconds for which a job that turns out to be long blocks the other threads.
_TIMEOUT = 0.001
#: Each check of the watcher costs three thread switches. While all jobs are short, it therefore waits for this share
#: of the time that it has watched, up to these seconds.
_SHARE, _LONGEST_TIMEOUT = 0.1, 0.008
#: The initial trust of a try, and the maximum trust. A short job adds 1. Any other job subtracts only `_TRY`, because
#: another program may have had the processor.
_TRY, _MOST = 16, 64
#: The pause after a failed try. If all jobs are long, the tries cost one millisecond a second.
_BACKOFF = Backoff(first=0.002, limit=1.0, jitter=False)
#: Seconds without a job after which the relay is idle: the watcher sleeps, and the baton is passed on before the next
#: job runs.
_LULL = 0.005


def serve(executor: Executor) -> None:
    """Run jobs until the supervisor sends `Stop`."""
    finish(executor.start())
    if executor.slots == 1:
        _serve_alone(executor)
    elif executor.gevent is not None:
        _serve_on_greenlets(executor)
    else:
        _serve_on_threads(executor)
    finish(executor.stop())


def _serve_alone(executor: Executor) -> None:
    """Run one job at a time, on the main thread."""
    link = executor.link
    interrupter = MainThreadInterrupter(link, executor.alarms)
    executor.isolation.save()
    while not link.is_stopped:
        start = link.take()
        if start is None:
            link.wait()
        else:
            link.finish(start.number, executor.run(start, interrupter))


def _serve_on_greenlets(executor: Executor) -> None:
    """Run each job in a greenlet. The main greenlet waits in gevent's hub, so that it never blocks them."""
    link, gevent = executor.link, executor.gevent
    interrupter = MainThreadInterrupter(link, executor.alarms)
    executor.isolation.save()
    busy: set[Any] = set()

    def work(start: Start | None) -> None:
        try:
            while start is not None:
                link.finish(start.number, executor.run(start, interrupter))
                start = link.take()
        except BaseException as error:  # noqa: BLE001 -- a slot without its greenlet would hold its job forever
            end_with(error)
        busy.remove(gevent.getcurrent())

    def stop_serving() -> None:
        readable.stop()
        suspend_others(busy)

    hub = gevent.get_hub()
    readable = hub.loop.io(link.fileno(), _GEVENT_READ)
    at_fork(after_in_child=stop_serving)  # unlike threads, greenlets survive a fork
    with link.reading:  # the signal handler must not take the frames that this greenlet waits for
        while not link.is_stopped:
            hub.wait(readable)
            link.read()
            while len(busy) < executor.slots and (start := link.take()) is not None:
                busy.add(gevent.spawn(copy_context().run, work, start))


def _serve_on_threads(executor: Executor) -> None:
    """Run one thread per slot. Each thread takes its next job itself, so no job is passed between threads."""
    link = executor.link
    relay = Relay(link)
    interrupter = ThreadInterrupter(executor.alarms)
    interrupter.listen(executor.link)
    executor.isolation.save()

    def work() -> None:
        try:
            runner = SlotThread(relay)
            while (start := runner.take()) is not None:
                link.finish(start.number, executor.run(start, interrupter))
        except BaseException as error:  # noqa: BLE001 -- a slot without its thread would hold its job forever
            end_with(error)

    slots = [
        # A thread starts with an empty context, so each gets a copy with the variables that the start hooks set.
        threading.Thread(target=copy_context().run, args=(work,), name=f"dibs-slot-{number}")
        for number in range(executor.slots)
    ]
    for slot in slots:
        slot.start()
    for slot in slots:
        while slot.is_alive():  # the handler that reads cancel requests runs on this thread
            slot.join(next(slices(None)))


class Relay:
    """Decides which thread takes the next job.

    Python threads run one at a time, and a thread switch costs more than a short job. While jobs are short, one
    thread therefore keeps a lock, the baton, and runs them all in sequence. A second thread watches it, and takes the
    baton if one job lasts a millisecond, or up to eight after a long series of short jobs. From then on, each thread
    takes one job and passes the baton on.

    A job's duration can be measured only while one thread runs all jobs: otherwise a short job also waits for the
    other threads. So a thread periodically tries to keep the baton again.
    """

    def __init__(self, link: SupervisorLink) -> None:
        self.link = link
        #: Held by the thread that takes a job. It may keep the baton while it runs the job.
        self.baton = threading.Lock()
        #: Held by the watcher, the thread that waits for the baton. The other threads wait for this lock.
        self._watching = threading.Lock()
        #: The last thread that kept the baton.
        self.keeper: SlotThread | None = None
        #: Whether the baton's holder is waiting for jobs. It passes the baton on before it runs the next one.
        self.is_idle = False
        #: The confidence that the next job is short. At 0, the baton is passed on before the job runs.
        self._trust = 0
        self._next_try = 0.0
        self._failures = 0

    def wait_for_baton(self) -> None:
        """Block until this thread holds the baton."""
        with self._watching:
            since, timeout = time.monotonic(), _TIMEOUT
            while not self.baton.acquire(timeout=-1 if self.is_idle else timeout):
                keeper, now = self.keeper, time.monotonic()
                if keeper is not None and now - keeper.begun >= _TIMEOUT and keeper.let_go():
                    self._give_up(now)
                    return
                timeout = min(max(_TIMEOUT, (now - since) * _SHARE), _LONGEST_TIMEOUT)

    def judge(self, seconds: float, now: float) -> None:
        """Record a job's duration. Called by the thread that kept the baton during the job."""
        if seconds >= _SHORT:
            self._trust -= _TRY
            if self._trust <= 0:
                self._give_up(now)
        elif self._trust < _MOST:
            self._trust += 1
            if self._trust == _MOST:
                self._failures = 0

    def trusts(self, now: float) -> bool:
        """Return whether the baton's holder should keep it while it runs the next job."""
        if self._trust == 0 and now >= self._next_try:
            self._trust = _TRY
        return self._trust > 0

    def _give_up(self, now: float) -> None:
        self._trust = 0
        self._failures += 1
        self._next_try = now + _BACKOFF.delay_after(self._failures)


class SlotThread:
    """One thread's state in the relay."""

    def __init__(self, relay: Relay) -> None:
        self._relay = relay
        #: The `time.monotonic()` at which it started its job.
        self.begun = -math.inf
        #: Has one item while the thread runs a job and keeps the baton. `pop` is atomic, so either this thread or the
        #: watcher gets the baton, never both.
        self._kept: list[None] = []

    def take(self) -> Start | None:
        """Wait for this thread's next job, which counts as running until the next call. Return None after `Stop`."""
        relay = self._relay
        now = time.monotonic()
        if self.let_go():
            relay.judge(now - self.begun, now)
        else:
            relay.wait_for_baton()
        while not relay.link.is_stopped:
            if (start := relay.link.take()) is not None:
                self.begun = time.monotonic()
                if relay.is_idle or not relay.trusts(self.begun):
                    relay.is_idle = False
                    relay.baton.release()
                else:
                    relay.keeper = self
                    self._kept.append(None)
                return start
            if relay.is_idle or not relay.link.wait(_LULL):
                relay.is_idle = True
                relay.link.wait()
        relay.baton.release()
        return None

    def let_go(self) -> bool:
        """Take the baton from this thread if it has kept it, and return whether it had."""
        try:
            self._kept.pop()
        except IndexError:
            return False
        return True
