"""Tasks with steps. A step records its call, and can wait until the test says so."""

import asyncio
import contextvars
import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from dibs import Dibs, Limit, Snooze, UsageError, current_job, step
from dibs.model.steps import list_steps
from tests.features.stream_tasks import LOG, begin, is_told
from tests.support.evidence import events, record
from tests.support.streams import WORDS


@step(name="call")
def call(key: str, letter: str) -> str:
    """A digit waits for the file with that name."""
    record(LOG, "call", f"{key} {letter}")
    while letter.isdigit() and not is_told(letter):
        time.sleep(0.01)
    WORDS.write(letter)
    return letter


@step(name="acall")
async def acall(key: str, letter: str) -> str:
    return await asyncio.to_thread(call, key, letter)


def plain(key, letters):
    results = ""
    for letter in letters:
        results += call(key, letter)
        record(LOG, "returned", f"{key} {letter}")
    return results


async def awaiting(key, letters):
    return "".join([await acall(key, letter) for letter in letters])


async def blocking(key, letters):
    return plain(key, letters)


def shy(key, letters):
    """End the second run before its first step."""
    if begin(key) == 2:
        raise Snooze(0)
    return plain(key, letters)


def own_loop(key, letters):
    return asyncio.run(awaiting(key, letters))


def threaded(key, letters):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(contextvars.copy_context().run, plain, key, letters).result()


def crashing(key, steps, victim):
    """Kill the executor or the whole worker after each new step, or with 0 steps after the same one."""
    for number in range(steps or 1):
        before = len(events(LOG, "call"))
        call(key, f"n{number}")
        if not steps or len(events(LOG, "call")) > before:
            os.kill(os.getpid() if victim == "executor" else os.getppid(), signal.SIGKILL)
            time.sleep(60)
    return "survived"


@step(name="quiet")
def keep_quiet(key: str) -> str:
    return key


def forking(key):
    if (pid := os.fork()) == 0:
        with suppress(UsageError):
            call(key, "child")
            os._exit(1)
        os._exit(0)
    return os.waitpid(pid, 0)[1]


def make_app(url, namespace, *, has_loop=True):
    app = Dibs(url, namespace=namespace, defaults={"retries": 0})
    for function in (plain, own_loop, threaded, crashing, forking, *((awaiting, blocking) if has_loop else ())):
        app.task(name=function.__name__)(function)
    app.task(name="limited", limit=Limit("many", running=10))(shy)
    app.task(name="unique", unique=True)(plain)
    app.task(name="brittle", on_crash="bury")(plain)
    app.task(name="private", private=True)(keep_quiet)
    app.task(name="hasty", timeout=0.5)(plain)

    @app.task(name="checking")
    def count_stored(key):
        return [call(key, "a") and len(list_steps(app.broker.ledger.journal(current_job().id))) for _ in range(30)]

    return app


app = make_app(None, os.environ.get("DIBS_TEST_NAMESPACE", ""))
plain_app = make_app(None, os.environ.get("DIBS_TEST_NAMESPACE", ""), has_loop=False)
