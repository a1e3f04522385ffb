"""Procrastinate on PostgreSQL."""

from collections.abc import Sequence

from bench.system import MAIN, UNSYNCED_COMMITS, Kind, Load, Store, System

_APP = "bench.apps.procrastinate"


def _worker(load: Load) -> Sequence[Sequence[str]]:
    return [["python", "-m", _APP, str(load.concurrency(8))]] * load.executors


SYSTEMS = (
    System(
        name="procrastinate",
        kind=Kind.PEER,
        store=Store.POSTGRESQL,
        app=_APP,
        requirements=("procrastinate", "psycopg[binary]"),
        packages=("procrastinate", "psycopg"),
        statement="from procrastinate import App",
        worker=_worker,
        durability="a job's row is updated after its run; `synchronous_commit=off` for the worker",
        configuration="in a drain, EXECUTORS processes with 8 async jobs each",
        worker_environment=UNSYNCED_COMMITS,
        backlog=6_000,
        lacks={"redelivery": "leaves a killed worker's jobs to a task that the user writes"},
        scenarios=MAIN,
    ),
)
