"""Procrastinate on PostgreSQL."""

from __future__ import annotations

from collections.abc import Sequence

from bench.system import MAIN, ONE_SLOT_IS_SLOWER, Kind, Load, Store, System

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
        durability="as it comes: logged tables; a job's row is updated after its run",
        configuration="EXECUTORS processes with 8 async jobs each, unless there is one slot in all",
        backlog=1_000,
        lacks={**ONE_SLOT_IS_SLOWER, "redelivery": "leaves a killed worker's jobs to a task that the user writes"},
        scenarios=MAIN,
    ),
)
