"""PgQueuer on asyncpg and uvloop, its fastest setting."""

from collections.abc import Sequence

from bench.system import MAIN, Kind, Load, Store, System

_APP = "bench.apps.pgqueuer"


def _worker(load: Load) -> Sequence[Sequence[str]]:
    return [["python", "-m", _APP, str(load.concurrency(100))]] * load.executors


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
        durability="logged tables; a job is removed after its run; `synchronous_commit=off` for the worker",
        configuration="EXECUTORS processes on uvloop; batches of 500, 1 with one slot; 16 coroutines, not threads",
        backlog=250_000,
        scenarios=MAIN,
    ),
)
