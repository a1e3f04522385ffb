"""One job of each kind. Each run that matters leaves a file."""

import os
import signal
import time
from pathlib import Path

import dibs
from dibs import Checkpoint, DeadJob, Dibs, Every, Limit, Snooze, Unique

#: The files of a worker's whole life.
EXPECTED = {"plain", "retried", "mourned", "child 0", "child 1", "limited 0", "limited 1", "tick"}
EXPECTED |= {"covered 0", "covered 1", "changed 0", "changed 1", "continued"}


def mark(name):
    Path(os.environ["SWEEP_MARKS"], name).touch()


def is_marked(name):
    return Path(os.environ["SWEEP_MARKS"], name).exists()


def saving(*, last: Checkpoint[int] = Checkpoint(0)) -> None:
    """Save and snooze. In the next run, stop the worker and save until the handover. In the third, end."""

    def do_item():
        mark(f"item {last.value + 1}" if not last.value or is_marked(f"item {last.value}") else "skipped")
        last.save(last.value + 1)
        time.sleep(0.2)  # lets the worker store it

    do_item()
    if not dibs.current_job().snoozes:
        raise Snooze(0.05, "on purpose")
    if not is_marked("stopped"):
        mark("stopped")
        os.kill(os.getppid(), signal.SIGTERM)
        while True:
            do_item()
    mark("continued")


def make_app(url, namespace, *, is_outdated=False):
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

    @app.task(name="covering", limit=Limit("covering", ordered=True, covers_children=True))
    def covering(number: int) -> None:
        return plain.prepare(f"covered {number}").output

    # Only reconciling ends the wait of an outdated producer's jobs.
    before, after = {"unique": Unique(debounce=3600)}, {"limit": Limit("changed", ordered=True), "tags": "number"}

    @app.task(name="changed", **(before if is_outdated else after))
    def changed(number: int) -> None:
        mark(f"changed {number}")

    app.task(name="saving")(saving)

    @app.task(name="tick", schedule=Every(seconds=1))
    def tick() -> None:
        mark("tick")

    return app


app = make_app(None, os.environ.get("SWEEP_NAMESPACE", ""))
