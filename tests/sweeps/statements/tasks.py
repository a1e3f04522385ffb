"""One job of each kind. Each run that matters leaves a file."""

import os
from pathlib import Path

import dibs
from dibs import DeadJob, Dibs, Every, Limit

#: The files of a worker's whole life.
EXPECTED = {"plain", "retried", "mourned", "child 0", "child 1", "limited 0", "limited 1", "tick"}


def mark(name):
    Path(os.environ["SWEEP_MARKS"], name).touch()


def make_app(url, namespace):
    app = Dibs(url, namespace=namespace)

    @app.task(name="plain")
    def plain(name: str) -> None:
        mark(name)

    @app.task(name="flaky", retries=5)
    def flaky() -> None:
        if dibs.current_job().attempt == 1:
            raise dibs.Retry(delay=0.05)
        mark("retried")

    @app.task(name="doomed", retries=0)
    def doomed() -> None:
        raise ValueError("on purpose")

    @app.on_dead(name="mourn")
    def mourn(job: DeadJob) -> None:
        mark("mourned")

    @app.task(name="split")
    def split() -> list[None]:
        return [plain.prepare(f"child {number}").output for number in range(2)]

    @app.task(name="limited", limit=Limit("one", running=1))
    def limited(number: int) -> None:
        mark(f"limited {number}")

    @app.task(name="tick", schedule=Every(seconds=1))
    def tick() -> None:
        mark("tick")

    return app


app = make_app(None, os.environ.get("SWEEP_NAMESPACE", ""))
