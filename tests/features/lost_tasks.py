"""Tasks with `on_lost="stop"`. The first run of each never ends by itself."""

import asyncio
import contextlib
import os
import time
from pathlib import Path

from dibs import Dibs, JobCancelled, Limit, current_job
from tests.support.evidence import events, record

LOG = os.environ.get("DIBS_TEST_LOG", "/dev/null")


def begin(key):
    record(LOG, "start", key)
    return [event.key for event in events(Path(LOG), "start")].count(key) == 1


def polite(key):
    if begin(key):
        try:
            while True:
                time.sleep(0.05)
        except JobCancelled as error:
            record(LOG, f"stopped lost={current_job().is_lost} again={current_job().will_retry(error)}", key)
            return "half done"
    return current_job().attempt


async def waiting(key):
    if begin(key):
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError as error:
            record(LOG, f"stopped lost={current_job().is_lost} again={current_job().will_retry(error)}", key)
            raise
    return current_job().attempt


def stubborn(key):
    is_first = begin(key)
    while is_first:
        with contextlib.suppress(JobCancelled):
            record(LOG, "alive", key)
            time.sleep(0.05)
    return current_job().attempt


def watchful(key):
    """With "continue". A run that has seen the loss returns, raises, or waits for its end."""
    if not begin(key):
        return current_job().attempt
    while not current_job().is_lost:
        time.sleep(0.05)
    record(LOG, "lost", key)
    if key == "raises":
        raise ConnectionError
    while key == "waits" and current_job().is_lost:
        time.sleep(0.05)
    return "first run"


async def awatchful(key):
    return await asyncio.to_thread(watchful, key)


def make_app(url, namespace):
    app = Dibs(url, namespace=namespace, defaults={"on_lost": "stop", "retries": 0})
    app.task(name="polite", limit=Limit("one", running=1))(polite)
    app.task(name="waiting")(waiting)
    app.task(name="stubborn")(stubborn)
    app.task(name="stubborn_limited", limit=Limit("two", running=1))(stubborn)
    app.task(name="follower", limit=Limit("two", running=1), on_lost="continue")(begin)
    app.task(name="watchful", on_lost="continue")(watchful)
    app.task(name="awatchful", on_lost="continue")(awatchful)
    app.task(name="once", on_lost="continue", on_crash="bury")(watchful)
    return app


app = make_app(None, os.environ.get("DIBS_TEST_NAMESPACE", ""))
