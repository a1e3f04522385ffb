"""RQ on Redis, for reference: another kind of store."""

from collections.abc import Sequence

from bench.system import Kind, Load, Store, System


def _worker(load: Load) -> Sequence[Sequence[str]]:
    command = ["rq", "worker", "bench", "--url", load.url, "--worker-class", "rq.worker.SimpleWorker", "-q"]
    return [command] * (load.concurrency(4) * load.executors)


SYSTEMS = (
    System(
        name="rq",
        kind=Kind.PEER,
        store=Store.REDIS,
        app="bench.apps.rq",
        requirements=("rq",),
        packages=("rq", "redis"),
        statement="from rq import Queue",
        worker=_worker,
        durability="Redis with `appendonly yes`, `appendfsync always`",
        configuration="SLOTS × EXECUTORS processes of `SimpleWorker`, which does not fork for each job; "
        "4 slots in a drain",
        keeps_results=True,
        backlog=5_000,
        weaker="a killed worker's job is not run again",
        help_command=("rq", "--help"),
        lacks={
            "waiting": "needs a process for each running job",
            "redelivery": "does not restart a killed worker's job",
        },
    ),
)
