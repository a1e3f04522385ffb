"""All systems, in the order in which they are shown."""

from bench.system import System
from bench.systems import (
    bullmq,
    celery,
    dibs,
    dramatiq,
    graphile,
    huey,
    litequeue,
    pgqueuer,
    pika,
    potatoq,
    procrastinate,
    rq,
    sqlite3,
    tarsk,
    taskiq,
    taskito,
)

SYSTEMS: dict[str, System] = {
    system.name: system
    for module in (
        *(dibs, sqlite3, huey, potatoq, taskito, litequeue),
        *(graphile, pgqueuer, procrastinate),
        *(pika, dramatiq, tarsk, taskiq, celery, rq, bullmq),
    )
    for system in module.SYSTEMS
}
