"""A program written for version 0.1.0, which both versions run: `python -m tests.compat.program STEP [ARGUMENT…]`."""

import datetime as dt
import json
import os
import sys
from pathlib import Path

from dibs import Backoff, Dibs, Message, current_job
from tests.support.evidence import record

FOLDER = Path(os.environ["DIBS_TEST_FOLDER"])
WHEN = dt.datetime(2026, 1, 2, tzinfo=dt.UTC)
app = Dibs(namespace=os.environ["DIBS_TEST_NAMESPACE"])
app.queue("held")


def finish(key):
    record(str(FOLDER / "evidence.tsv"), os.environ["DIBS_TEST_VERSION"], key)


@app.task(name="work")
def work(key: str, when: dt.datetime) -> int:
    finish(key)
    return when.year


@app.task(name="fragile", retries=0)
def fragile(key: str) -> None:
    if not (FOLDER / "fixed").exists():
        raise ValueError("not fixed")
    finish(key)


@app.task(name="second_try", backoff=Backoff(first=0.1))
def second_try(key: str) -> None:
    if current_job().attempt == 1:
        raise ValueError("first attempt")
    finish(key)


@app.consumer("plain")
def listen(message: Message) -> None:
    finish(message.text + message.headers["rest"])


def store_ended():
    work.using(id="done").enqueue("done", WHEN)
    work.using(id="cancelled").enqueue("cancelled", WHEN).cancel()
    fragile.using(id="dead").enqueue("dead")


def store_waiting():
    work.using(id="ready").enqueue("ready", WHEN)
    work.using(id="delayed", delay=3, priority=9).enqueue("delayed", WHEN)
    work.using(id="tomorrow", delay=86400).enqueue("tomorrow", WHEN)
    work.using(id="paused", queue="held").enqueue("paused", WHEN)
    work.using(id="withdrawn", delay=1).enqueue("withdrawn", WHEN).cancel()
    app.send("plain", "pla", headers={"rest": "in"})


def produce(prefix):
    """Enqueue 100 jobs of all kinds, and wait for their results."""
    keys = [f"{prefix}-{number}" for number in range(100)]
    jobs = [work.enqueue(key, WHEN) for key in keys[:30]]
    jobs += app.enqueue_many(work.prepare(key, WHEN) for key in keys[30:70])
    jobs += [work.using(delay=0.3, priority=number).enqueue(key, WHEN) for number, key in enumerate(keys[70:80])]
    jobs += [second_try.enqueue(key) for key in keys[80:90]]
    for key in keys[90:]:
        app.send("plain", key, headers={"rest": ""})
    return [job.result(timeout=120) for job in jobs]


def statuses(*ids):
    return [app.job(each).info().status for each in ids]


if __name__ == "__main__":
    print(json.dumps(globals()[sys.argv[1]](*sys.argv[2:])))
    app.close()
