"""An app whose job goes through numbered items, until the test makes a file."""

import os
import pathlib
import signal
import time
from contextlib import contextmanager

from dibs import Checkpoint, Dibs, Unique, current_job
from tests.support.evidence import record

app = Dibs(namespace=os.environ.get("DIBS_TEST_NAMESPACE", ""))
app.queue("left")
LOG = os.environ.get("DIBS_TEST_LOG", "/dev/null")


@app.around
@contextmanager
def observe(_job):
    record(LOG, "hook", "enter")
    try:
        yield
    finally:
        time.sleep(0.2)  # another worker is idle, and would start the job now if it were free
        record(LOG, "hook", "exit")


def walk(end: str, *, last: Checkpoint[int] = Checkpoint(0)) -> list:
    while not pathlib.Path(end).exists():
        record(LOG, "item", str(last.value + 1))
        last.save(last.value + 1)
        time.sleep(0.01)
    job = current_job()
    return [job.attempt, job.queue, job.priority, job.headers]


def kill_worker(bad_row: int, end: int, *, last: Checkpoint[int] = Checkpoint(0)) -> None:
    """Kill the worker after fifty quick rows, or at the bad one."""
    if last.value >= end:
        return
    for row in range(last.value, min(last.value + 50, bad_row)):
        last.save(row + 1)
    record(LOG, "death", str(last.value))
    os.kill(os.getppid(), signal.SIGKILL)
    os.kill(os.getpid(), signal.SIGKILL)


def declare(on):
    on.header("tenant", in_unique_key=True)
    return {
        "killer": on.task(name="killer")(kill_worker),
        "plain": on.task(name="plain", retries=0)(walk),
        "unique": on.task(name="unique", retries=0, unique=Unique(while_running="skip"))(walk),
    }


declare(app)
