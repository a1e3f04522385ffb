"""BullMQ on Node.js and Redis."""

from collections.abc import Sequence
from pathlib import Path

from bench.system import MAIN, Kind, Load, Store, System

_WORKER = Path(__file__).parent.parent / "apps" / "bullmq.cjs"


def _worker(load: Load) -> Sequence[Sequence[str]]:
    return [["node", str(_WORKER), str(load.concurrency(100))]] * load.executors


SYSTEMS = (
    System(
        name="bullmq",
        kind=Kind.PEER,
        store=Store.REDIS,
        app="bench.apps.bullmq",
        requirements=("bullmq", "npm:bullmq", "npm:ioredis"),
        packages=("bullmq", "ioredis", "node"),
        statement="from bullmq import Queue",
        worker=_worker,
        durability="Redis with `appendonly yes`, `appendfsync always`",
        configuration="in a drain, EXECUTORS processes with 100 jobs each; jobs are added through its Python client",
        keeps_results=True,
        backlog=60_000,
        is_python=False,
        scenarios=MAIN,
    ),
)
