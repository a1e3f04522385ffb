"""PgQueuer on asyncpg and uvloop, its fastest setting."""

from __future__ import annotations

from collections.abc import Sequence

from bench.system import Kind, Load, Store, System

_APP = "bench.apps.pgqueuer"


def _worker(load: Load) -> Sequence[Sequence[str]]:
    return [["python", "-m", _APP]] * load.executors


SYSTEMS = (
    System(
        name="pgqueuer",
        kind=Kind.PEER,
        store=Store.POSTGRESQL,
        app=_APP,
        requirements=("pgqueuer[asyncpg]", "uvloop"),
        packages=("pgqueuer", "asyncpg"),
        statement="from pgqueuer import QueueManager",
        worker=_worker,
        durability="as it comes: logged tables; a job is removed after its run, and no result is kept",
        configuration="EXECUTORS processes on uvloop; batches of 100, whatever SLOTS is; 16 coroutines, not threads",
        scenarios=frozenset({"enqueue", "drain", "latency"}),
    ),
)
