"""Runs one job in the test's own thread, without a worker."""

import asyncio
from collections.abc import Sequence

from dibs import CurrentJob, Message
from dibs.app import make_runner
from dibs.execution.run import Call, Unwatched
from dibs.model.checkpoints import with_checkpoint


def run(app, message, watch=None):
    begun, watch = make_runner(app).begin(message), watch or Unwatched()
    if not isinstance(begun, Call):
        return begun
    return asyncio.run(begun.arun(watch)) if begun.is_async else begun.run(watch)


def job_of(app, function, header=None, **options):
    app.tasks.pop("walk", None)
    message = app.task(name="walk", **options)(function).prepare().message
    return message if header is None else with_checkpoint(message, header)


class FakeWatch:
    """What surrounds a run, and only keeps its log."""

    def __init__(self, *, keeps_log: bool = True) -> None:
        self.keeps_log = keeps_log
        self.kept: list[str] = []

    def log(self, lines: Sequence[str]) -> None:
        self.kept += lines


def running(watch: FakeWatch) -> CurrentJob:
    return CurrentJob(Message(body=b"", queue="q", id="1"), watch)
