"""A shop with all features. Its tasks write each of their runs into a diary, without asking dibs."""

import json
import os
import time
from contextlib import contextmanager
from pathlib import Path

from dibs import Checkpoint, Dibs, Limit, Retry, Snooze, Unique

FOLDER = Path(os.environ["HOUR_FOLDER"])
app = Dibs(namespace=os.environ["HOUR_NAMESPACE"])


def task(**options):
    return lambda function: app.task(name=function.__name__, **{"keep": 1, **options})(function)


@contextmanager
def run(name, outcome="done"):
    started = time.time()
    try:
        yield
    finally:
        line = {"task": name, "outcome": outcome, "started": started, "ended": time.time(), "pid": os.getppid()}
        with (FOLDER / "diary").open("a") as diary:
            diary.write(json.dumps(line) + "\n")


def is_first(name):
    was_seen = (FOLDER / name).exists()
    (FOLDER / name).touch()
    return not was_seen


@task()
def resize(picture: int) -> int:
    with run("resize"):
        time.sleep(0.05)
    return picture


@task(keep=0)
async def ping() -> None:
    with run("ping"):
        pass


@task(queue="mail", limit=Limit("mail", running=1, rate=50, ordered=True))
def send() -> None:
    with run("send"):
        pass


@task(queue="mail", unique=True)
def refresh() -> None:
    with run("refresh"):
        pass


@task(queue="mail", unique=Unique(debounce=0.1))
def reindex() -> None:
    with run("reindex"):
        pass


@task()
def flaky(order: int) -> None:
    fails = is_first(f"flaky-{order}")
    with run("flaky", "retry" if fails else "done"):
        if fails:
            raise Retry(delay=0)


@task(retries=0)
def charge() -> int:
    with run("charge", "dead"):
        raise ValueError("declined")


@task()
def poll(*, asked: Checkpoint[int] = Checkpoint(0)) -> None:
    with run("poll", "done" if asked.value else "snooze"):
        if not asked.value:
            asked.save(1)
            raise Snooze(0)


@task()
def plan() -> int:
    with run("plan", "fan-out"):
        return resize.prepare(1).output


@task(keep=86_400)
def export(name: str) -> None:
    with run("export"):
        (FOLDER / f"{name}-in-{os.getppid()}").touch()
        while not (FOLDER / name).exists():
            time.sleep(0.02)
