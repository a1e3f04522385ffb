"""graphile-worker on Node, with its batching on."""

from collections.abc import Sequence
from pathlib import Path

from bench.system import MAIN, UNSYNCED_COMMITS, Kind, Load, Store, System

_CONFIG = Path(__file__).parent.parent / "apps" / "graphile" / "config.cjs"


def _worker(load: Load) -> Sequence[Sequence[str]]:
    return [["graphile-worker", "-C", str(_CONFIG), "-c", load.url, "-j", str(load.concurrency(24))]] * load.executors


SYSTEMS = (
    System(
        name="graphile-worker",
        kind=Kind.PEER,
        store=Store.POSTGRESQL,
        app="bench.apps.graphile_sql",
        requirements=("psycopg[binary]", "npm:graphile-worker"),
        packages=("graphile-worker", "node"),
        statement="import psycopg",
        worker=_worker,
        durability="a job is removed after its run; `synchronous_commit=off` for the worker",
        configuration="in a drain, EXECUTORS processes with the preset of its page on performance: 24 jobs, 25 "
        "connections, a local queue of 500, batched completions; jobs are added through its SQL functions",
        is_python=False,
        environment={"NO_LOG_SUCCESS": "1"},
        worker_environment=UNSYNCED_COMMITS,
        scenarios=MAIN,
    ),
)
