"""An app whose job goes through numbered items, until the test makes a file."""

import os
import pathlib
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


def declare(on):
    return {
        "plain": on.task(name="plain", retries=0)(walk),
        "unique": on.task(name="unique", retries=0, unique=Unique(while_running="skip"))(walk),
    }


declare(app)
