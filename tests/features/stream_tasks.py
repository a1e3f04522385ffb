"""Tasks that write streams. Each run takes its part of the job from a file, and ends when the test says so."""

import asyncio
import itertools
import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from dibs import Checkpoint, Dibs, Limit, Snooze, UsageError
from tests.support.evidence import events, record
from tests.support.streams import WORDS

LOG = Path(os.environ.get("DIBS_TEST_LOG", "/dev/null"))


def begin(key):
    """Return the number of this run, from 1."""
    record(LOG, "start", key)
    return [event.key for event in events(LOG, "start")].count(key)


def is_told(word):
    return LOG.with_name(word).exists()


def script(key, *runs):
    """Write the letters of this run. At "." wait for the file with the run's number, at "?" snooze, at "!" exit."""
    number = begin(key)
    for letter in runs[number - 1]:
        while letter == "." and not is_told(str(number)):
            time.sleep(0.01)
        if letter == "!":
            os._exit(7)
        if letter == "?":
            raise Snooze(0)
        if letter != ".":
            WORDS.write(letter)
    record(LOG, "end", key)


async def ascript(key, *runs):
    await asyncio.to_thread(script, key, *runs)


def counting(key, *, last: Checkpoint[int] = Checkpoint(0)):
    """Write two items for each save, until the file `end` exists."""
    run = begin(key)
    for number in itertools.count(last.value + 1):
        WORDS.write(f"{number} begins in {run}")
        time.sleep(0.002)
        WORDS.write(f"{number} ends in {run}")
        last.save(number)
        if is_told("end"):
            return number
    return None


def threaded():
    if (pid := os.fork()) == 0:
        with suppress(UsageError):
            WORDS.write("child")
            os._exit(1)
        os._exit(0)
    assert os.waitpid(pid, 0)[1] == 0
    with ThreadPoolExecutor() as pool:
        pool.submit(WORDS.write, "lost").result()


def make_app(url, namespace):
    app = Dibs(url, namespace=namespace, defaults={"retries": 0})
    app.on_start(lambda: WORDS.write("outside a job"))
    for function in (script, ascript, counting, threaded):
        app.task(name=function.__name__)(function)
    app.task(name="limited", limit=Limit("many", running=10))(script)
    app.task(name="brittle", on_crash="bury")(script)
    return app


app = make_app(None, os.environ.get("DIBS_TEST_NAMESPACE", ""))
