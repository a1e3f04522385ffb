"""tarsk, the build for RabbitMQ."""

import os

from tarsk import App

from bench import job

app = App(broker=os.environ["BENCH_URL"])


run = app.task(name="run")(job.TASK)


def enqueue(number: int, seconds: float, padding: str) -> None:
    """Hand over one job."""
    run.send(number, seconds, padding)
