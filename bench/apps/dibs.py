"""dibs, as its quickstart has it."""

import os
from collections.abc import Sequence

from bench import job
from dibs import Dibs
from dibs.model.message import DEFAULT_KEEP

_URL = os.environ["BENCH_URL"]
_OPTIONS = os.environ.get("BENCH_URL_OPTIONS", "")
app = Dibs(f"{_URL}{_OPTIONS}" if "://" in _URL else f"sqlite:///{_URL}")
if os.environ.get("BENCH_QUEUE_TYPE") == "classic":
    app.queue("default", type="classic")


run = app.task(name="run", keep=float(os.environ.get("BENCH_KEEP", DEFAULT_KEEP)))(job.TASK)


def enqueue(number: int, seconds: float, padding: str) -> None:
    """Hand over one job."""
    run.enqueue(number, seconds, padding)


def enqueue_many(calls: Sequence[tuple[int, float, str]]) -> None:
    """Hand over many jobs at once."""
    app.enqueue_many([run.prepare(*call) for call in calls])
