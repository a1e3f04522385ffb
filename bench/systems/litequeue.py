"""litequeue: a queue, and the loop around it that its documentation shows."""

from collections.abc import Sequence

from bench.system import NO_ASYNC, Kind, Load, Store, System


def _worker(load: Load) -> Sequence[Sequence[str]]:
    return [["python", "-m", "bench.apps.litequeue"]] * load.executors


SYSTEMS = (
    System(
        name="litequeue",
        kind=Kind.PEER,
        store=Store.SQLITE,
        app="bench.apps.litequeue",
        requirements=("litequeue",),
        packages=("litequeue",),
        statement="from litequeue import LiteQueue",
        worker=_worker,
        durability="`synchronous=FULL` set on its connection to hand over, NORMAL to work; `done()` after the run",
        configuration="pop, run, done; sleeps 10 ms when there is nothing",
        weaker="recovers nothing when a worker dies",
        backlog=30_000,
        lacks={
            **NO_ASYNC,
            "redelivery": "does not restart a killed worker's job",
            "drain.slots": "runs one at a time",
            "startup.help": "has no command line",
        },
    ),
)
