"""Examining a broker as `dibs doctor` does, in this process."""

from collections.abc import Collection, Sequence
from contextlib import closing

import msgspec

from dibs.brokers import connect
from dibs.brokers.contract import Consumer, Queue
from dibs.ledger.snapshot import WorkerInfo
from dibs.tools.doctor.diagnosis import diagnose
from dibs.tools.doctor.finding import Finding
from dibs.tools.doctor.snapshot import DoctorSnapshot, add_management, gather
from dibs.version import VERSION
from tests.conformance.asking import snapshot
from tests.support.worlds import World

QUEUES = [Queue(name="a")]


def look(
    url: str,
    queues: Sequence[Queue] = (),
    *,
    namespace: str = "",
    tasks: Collection[str] | None = None,
    may_declare: bool = True,
    is_deep: bool = False,
    management: str | None = None,
) -> DoctorSnapshot:
    """Return all that is known, asked for through a broker that may make nothing."""
    broker = connect(url, namespace=namespace, handover_timeout=10, may_declare=False, may_create=False)
    with closing(broker):
        seen = gather(broker, queues, tasks=tasks, version=VERSION, may_declare=may_declare, is_deep=is_deep)
        return add_management(seen, broker, management)


def found(seen: DoctorSnapshot) -> dict[str, Finding]:
    """Return what is wrong, by its name."""
    return {finding.name: finding for finding in diagnose(seen)}


def namespace_of(world: World) -> str:
    return getattr(world, "namespace", "")


def findings(world: World) -> dict[str, Finding]:
    return found(look(world.url, QUEUES, namespace=namespace_of(world)))


def show(consumer: Consumer, **changes: object) -> WorkerInfo:
    """Have a consumer say that it is a worker with four idle slots."""
    idle = {"version": VERSION, "tasks": ["known"], "executors": []}
    shown = msgspec.structs.replace(snapshot("host:7"), **(idle | changes))
    consumer.show(shown)
    return shown
