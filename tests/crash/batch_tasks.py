"""A backlog of short jobs, of which one does harm in its first run."""

import os
import signal
import threading
from pathlib import Path

from dibs import Backoff, Dibs
from tests.support.evidence import record
from tests.support.waiting import until


def short(number: int, harm: str = "") -> int:
    folder = Path(os.environ["DIBS_TEST_FOLDER"])
    record(str(folder / "evidence.tsv"), "run", str(number))
    if harm and not (folder / harm).exists():
        (folder / harm).touch()
        if harm == "fail":
            raise ValueError(number)
        if harm == "wait":
            until((folder / "gate").exists)
        else:
            os.kill(os.getppid() if harm == "kill-worker" else os.getpid(), signal.SIGKILL)
            threading.Event().wait()  # an executor outlives its supervisor for a moment
    return number


async def ashort(number: int, harm: str = "") -> int:
    return short(number, harm)


def make_app(url=None, *, is_async=False):
    """Return an app with two tasks, of which one has a time limit."""
    made, function = Dibs(url), ashort if is_async else short
    made.task(name="bare", backoff=Backoff(first=0.01))(function)
    made.task(name="limited", backoff=Backoff(first=0.01), timeout=600)(function)
    return made


app, async_app = make_app(), make_app(is_async=True)
