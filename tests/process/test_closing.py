"""Enqueueing works in every phase of a process, and threads and descriptors end with their app."""

import asyncio
import contextlib
import gc
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from dibs import Dibs, ResultPending
from dibs.ledger.job_info import JobSelection
from tests.support.waiting import TIMEOUT, until

PROGRAM = """
import asyncio, atexit, sys, threading
from dibs import Dibs

def new_task():
    return Dibs(sys.argv[1], namespace=sys.argv[2]).task(name="note", queue="a")(note)

def note(): ...

def enqueue():
    for task in (shared, new_task()):
        asyncio.run(task.aenqueue())
        task.enqueue()

def after_main():
    threading.main_thread().join()
    enqueue()

def refuse(thread):
    raise RuntimeError("can't create new thread at interpreter shutdown")

shared = new_task()
"""
PHASES = {
    "main thread ended": ("threading.Thread(target=after_main).start()", 4),
    "first use at exit": ("atexit.register(enqueue)", 4),
    "handler older than the connection": ("atexit.register(enqueue); enqueue()", 8),
    "no threads at exit": ("atexit.register(enqueue); threading.Thread.start = refuse", 4),
}


@pytest.mark.parametrize("phase", PHASES)
def test_jobs_are_stored_and_recorded_in_every_phase(shared_world, phase):
    ending, count = PHASES[phase]
    command = [sys.executable, "-W", "ignore::UserWarning", "-c", PROGRAM + ending]

    ran = subprocess.run(
        [*command, shared_world.url, getattr(shared_world, "namespace", "")],
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
        check=False,
    )

    broker = shared_world.open()
    assert (ran.returncode, ran.stderr) == (0, "")
    until(lambda: [queue.ready for queue in broker.queues(["a"])] == [count])
    until(lambda: len(broker.ledger.jobs(JobSelection(), limit=20).jobs) == count)


def note(): ...


def resources():
    gc.collect()
    found = set(threading.enumerate())
    for descriptor in list(Path("/proc/self/fd").iterdir()):
        with contextlib.suppress(FileNotFoundError):  # closed since the listing
            found.add((descriptor.name, descriptor.readlink()))
    return found


def use(app):
    job = asyncio.run(app.task(queue="a")(note).aenqueue())
    assert job.status() == "ready"
    with pytest.raises(ResultPending):
        job.result(0.05)


@pytest.mark.parametrize("end", ["closed", "collected"])
def test_an_app_leaves_no_thread_or_descriptor(shared_world, end):
    before = resources()
    app = Dibs(shared_world.url, namespace=getattr(shared_world, "namespace", ""))
    use(app)
    assert resources() - before

    if end == "closed":
        app.close()
    else:
        del app

    until(lambda: not resources() - before)
