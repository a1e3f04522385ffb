"""Celery, on a quorum queue, on a classic queue and on Redis."""

import dataclasses
from collections.abc import Sequence

from bench.system import MAIN, NO_ASYNC, Kind, Load, Store, System


def _worker(load: Load) -> Sequence[Sequence[str]]:
    command = ["celery", "-A", "bench.apps.celery:app", "worker", "-l", "warning"]
    command += ["--without-mingle", "--without-gossip", "--without-heartbeat"]
    if not load.has_rival:
        command += ["--prefetch-multiplier", "128"]
    # Threads and the solo pool cost least. But with a prefetch of 1, the solo pool sometimes pauses for seconds.
    pool = "prefork" if load.has_rival else "threads" if load.slots > 1 else "solo"
    command += ["--pool", pool, "--concurrency", str(load.slots)]
    return [[*command, "-n", f"{load.name}-{number}@localhost"] for number in range(load.executors)]


def _system(queue_type: str, name: str) -> System:
    return System(
        name=name,
        kind=Kind.PEER,
        store=Store.RABBITMQ,
        app="bench.apps.celery",
        requirements=("celery[redis]",),
        packages=("celery", "kombu", "amqp"),
        statement="from celery import Celery",
        worker=_worker,
        durability=f"`task_acks_late`, `task_reject_on_worker_lost`, `confirm_publish`; {queue_type} queue, durable",
        configuration="the solo pool, threads for several slots, prefork beside a rival; no mingle, gossip or "
        "heartbeat events; a prefetch multiplier of 128, or 1 beside a rival",
        backlog=30_000,
        help_command=("celery", "--help"),
        environment={"BENCH_QUEUE_TYPE": queue_type},
        lacks={"enqueue.bulk": "has no bulk hand-over", **NO_ASYNC},
        scenarios=MAIN if queue_type == "classic" else frozenset(),
    )


SYSTEMS = (
    _system("quorum", "celery"),
    _system("classic", "celery-classic"),
    dataclasses.replace(
        _system("classic", "celery-redis"),
        store=Store.REDIS,
        packages=("celery", "kombu", "redis"),
        durability="`task_acks_late`, `task_reject_on_worker_lost`; Redis with `appendfsync always`",
        keeps_results=True,
        backlog=6_000,
    ),
)
