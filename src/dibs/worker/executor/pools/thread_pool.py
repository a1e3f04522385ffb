"""An executor's slots without an event loop: on the main thread, on threads, or on gevent's greenlets."""

from __future__ import annotations

import threading
from contextvars import copy_context
from typing import Any

from dibs.execution.lifespan import finish
from dibs.system.forks import at_fork
from dibs.system.waits import slices
from dibs.worker.executor.executor import Executor, end_with
from dibs.worker.executor.greenlets import suspend_others
from dibs.worker.executor.pools.relay import Relay, SlotThread
from dibs.worker.executor.runs.interrupters import MainThreadInterrupter, ThreadInterrupter
from dibs.worker.frames import Start

#: The event of a readable descriptor in gevent's loop.
_GEVENT_READ = 1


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
    line = executor.line
    interrupter = MainThreadInterrupter(line, executor.alarms)
    executor.isolation.save()
    while not line.is_stopped:
        start = line.take()
        if start is None:
            line.wait()
        else:
            line.finish(start.number, executor.run(start, interrupter))


def _serve_on_greenlets(executor: Executor) -> None:
    """Run each job in a greenlet. The main greenlet waits in gevent's hub, so that it never blocks them."""
    line, gevent = executor.line, executor.gevent
    interrupter = MainThreadInterrupter(line, executor.alarms)
    executor.isolation.save()
    busy: set[Any] = set()

    def work(start: Start | None) -> None:
        try:
            while start is not None:
                line.finish(start.number, executor.run(start, interrupter))
                start = line.take()
        except BaseException as error:  # noqa: BLE001 -- a slot without its greenlet would hold its job forever
            end_with(error)
        busy.remove(gevent.getcurrent())

    def stop_serving() -> None:
        readable.stop()
        suspend_others(busy)

    hub = gevent.get_hub()
    readable = hub.loop.io(line.fileno(), _GEVENT_READ)
    at_fork(after_in_child=stop_serving)  # unlike threads, greenlets survive a fork
    with line.reading:  # the signal handler must not take the frames that this greenlet waits for
        while not line.is_stopped:
            hub.wait(readable)
            line.read()
            while len(busy) < executor.slots and (start := line.take()) is not None:
                busy.add(gevent.spawn(copy_context().run, work, start))


def _serve_on_threads(executor: Executor) -> None:
    """Run one thread per slot. Each thread takes its next job itself, so no job is passed between threads."""
    line = executor.line
    relay = Relay(line)
    interrupter = ThreadInterrupter(executor.alarms)
    interrupter.listen(executor.line)
    executor.isolation.save()

    def work() -> None:
        try:
            runner = SlotThread(relay)
            while (start := runner.take()) is not None:
                line.finish(start.number, executor.run(start, interrupter))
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
