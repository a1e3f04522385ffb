"""A program written for version 0.3.0, with flows, rates and pauses. It runs its steps as `program.py` does."""

import json
import sys

from dibs import Limit, Retry
from tests.compat.program import FOLDER, app, finish, fragile
from tests.support.waiting import TIMEOUT, until


@app.task(name="one")
def one(key: str) -> int:
    finish(key)
    return 1


@app.task(name="total")
def total(key: str, parts: list[int]) -> int:
    finish(key)
    return sum(parts)


@app.task(name="fan_out")
def fan_out(key: str, queue: str) -> int:
    finish(key)
    children = [one.prepare(f"{key}-first"), one.using(queue=queue).prepare(f"{key}-second")]
    return total.prepare(f"{key}-total", [child.output for child in children]).output


@app.task(name="hourly", limit=Limit("vendor", rate=1, per=3600).by("account"))
def hourly(key: str, account: str) -> None:
    finish(key)


@app.task(name="call", limit=Limit("api", rate=100).by("account"))
def call(key: str, account: str) -> None:
    if key == "refused":
        raise Retry(delay=3600, pause_limit=True)
    finish(key)


@app.task(name="invoice", unique="key")
def invoice(key: str) -> None:
    finish(key)


def pause():
    app.control.pause("held")
    app.control.pause_task("invoice")


def store_waiting():
    """Leave jobs behind a paused queue, task and key, a used rate and a dead input. A worker must be running."""
    hourly.enqueue("this-hour", "acme").result(TIMEOUT)
    fan_out.using(id="fanned").enqueue("fanned", "held")
    one.using(id="stalled", after=fragile.using(id="dead").prepare("dead")).enqueue("stalled")
    invoice.using(id="invoice").enqueue("invoice")
    hourly.using(id="next-hour").enqueue("next-hour", "acme")
    call.using(id="refused").enqueue("refused", "acme")
    expected = {"refused": "delayed", "dead": "dead", "fanned": "pending"}
    until(lambda: {job: app.job(job).status() for job in expected} == expected)
    call.using(id="paused-key").enqueue("paused-key", "acme")


def produce(key):
    """Run a flow and a job with a rate, which nothing holds back. Return the keys that they record."""
    jobs = [fan_out.enqueue(key, "default"), call.enqueue(f"{key}-call", key)]
    assert [job.result(TIMEOUT) for job in jobs] == [2, None]
    return [key, *(f"{key}-{part}" for part in ("first", "second", "total", "call"))]


def produce_until(name):
    """Keep the workers busy until a file exists."""
    keys = []
    while not (FOLDER / name).exists():
        keys += produce(f"busy{len(keys)}")
    return keys


def results(*ids):
    return [app.job(each).result(TIMEOUT) for each in ids]


if __name__ == "__main__":
    print(json.dumps(globals()[sys.argv[1]](*sys.argv[2:])))
    app.close()
