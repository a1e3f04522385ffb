"""Celery, on a quorum queue, on a classic queue and on Redis."""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence

from bench.system import EIGHT_SLOTS_ARE_FASTEST, MAIN, NO_ASYNC, ONE_SLOT_IS_SLOWER, Kind, Load, Store, System


def _worker(load: Load) -> Sequence[Sequence[str]]:
    # Several slots are threads, which are its fastest pool for such jobs, and as light as those of the others.
    pool = ["--pool", "threads"] if load.slots > 1 else ["--pool", "prefork"]
    concurrency = ["--concurrency", str(load.slots if load.slots > 1 else load.executors)]
    command = ["celery", "-A", "bench.apps.celery:app", "worker", "-l", "warning", *pool, *concurrency]
    return [[*command, "--without-mingle", "-n", f"{load.name}@localhost"]]


def _system(queue_type: str, name: str) -> System:
    slower = ONE_SLOT_IS_SLOWER if queue_type == "classic" else EIGHT_SLOTS_ARE_FASTEST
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
        configuration="prefork, a process an executor; 8 slots: threads; `worker_prefetch_multiplier=1`, no mingle",
        help_command=("celery", "--help"),
        environment={"BENCH_QUEUE_TYPE": queue_type},
        lacks={"enqueue.bulk": "has no bulk hand-over", **NO_ASYNC, **slower},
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
    ),
)
