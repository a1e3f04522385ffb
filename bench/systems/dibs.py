"""dibs, on each broker. It is the checkout's own, in the interpreter that runs the bench."""

import dataclasses
from collections.abc import Sequence

from bench.system import MAIN, Kind, Load, Store, System

_APP = "bench.apps.dibs"


def _worker(load: Load) -> Sequence[Sequence[str]]:
    return [["dibs", "worker", f"{_APP}:app", "-p", str(load.executors), "-c", str(load.slots)]]


def _workers(load: Load) -> Sequence[Sequence[str]]:
    """A worker has one connection, so on PostgreSQL each process is a worker of its own, as with the peers."""
    return [*_worker(dataclasses.replace(load, executors=1))] * load.executors


_CONFIGURATION = "`-p EXECUTORS -c SLOTS`, else as it comes"

_RABBITMQ = System(
    name="dibs-rabbitmq",
    kind=Kind.DIBS,
    store=Store.RABBITMQ,
    app=_APP,
    requirements=(),
    packages=("dibs", "msgspec", "pika"),
    statement="from dibs import Dibs",
    worker=_worker,
    durability="the only way: quorum queue, persistent, confirmed, mandatory; acknowledged after the run",
    configuration=_CONFIGURATION,
    keeps_results=True,
    backlog=250_000,
    help_command=("dibs", "--help"),
)

_SQLITE = System(
    name="dibs",
    kind=Kind.DIBS,
    store=Store.SQLITE,
    app=_APP,
    requirements=(),
    packages=("dibs", "msgspec"),
    statement="from dibs import Dibs",
    worker=_worker,
    durability="the only way: `synchronous=FULL` to hand over, NORMAL for the worker; settled after the run",
    configuration=_CONFIGURATION,
    keeps_results=True,
    help_command=("dibs", "--help"),
)

_POSTGRESQL = System(
    name="dibs-postgresql",
    kind=Kind.DIBS,
    store=Store.POSTGRESQL,
    app=_APP,
    requirements=(),
    packages=("dibs", "msgspec", "psycopg"),
    statement="from dibs import Dibs",
    worker=_workers,
    durability="the only way: an enqueue waits for the disk, a worker's commits do not; settled after the run",
    configuration="EXECUTORS workers with `-p 1 -c SLOTS`, else as it comes",
    keeps_results=True,
    help_command=("dibs", "--help"),
    lacks={"driver": "no bare driver is measured on PostgreSQL"},
)


def _released(system: System, version: str) -> System:
    return dataclasses.replace(
        system,
        name=f"{system.name}-{version}",
        kind=Kind.RELEASE,
        requirements=(f"release:dibs-{version}",),
        worker=lambda load: [["python", "-m", *command] for command in system.worker(load)],
        scenarios=MAIN,
    )


_RELEASES = ("0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0")
SYSTEMS = (
    *(
        each
        for system in (_SQLITE, _POSTGRESQL, _RABBITMQ)
        for each in (system, *(_released(system, version) for version in _RELEASES))
    ),
    dataclasses.replace(
        _POSTGRESQL,
        name="dibs-postgresql-unkept",
        kind=Kind.WITHOUT,
        configuration=f"{_POSTGRESQL.configuration}; `keep=0`",
        keeps_results=False,
        environment={"BENCH_KEEP": "0"},
        scenarios=frozenset({"drain"}),
    ),
    dataclasses.replace(
        _RABBITMQ,
        name="dibs-classic",
        kind=Kind.WEAKER,
        durability="classic queue, durable, confirmed, mandatory; acknowledged after the run",
        configuration=f'{_CONFIGURATION}; `type="classic"` and `?ledger=off`',
        keeps_results=False,
        environment={"BENCH_URL_OPTIONS": "?ledger=off", "BENCH_QUEUE_TYPE": "classic"},
        scenarios=MAIN,
    ),
    dataclasses.replace(
        _RABBITMQ,
        name="dibs-no-ledger",
        kind=Kind.WITHOUT,
        configuration=f"{_CONFIGURATION}; `?ledger=off`: nothing is recorded of jobs",
        keeps_results=False,
        environment={"BENCH_URL_OPTIONS": "?ledger=off"},
        scenarios=frozenset({"enqueue", "drain"}),
    ),
)
