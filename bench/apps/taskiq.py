"""TaskIQ on aio-pika."""

import os

import uvloop
from taskiq_aio_pika import AioPikaBroker, Queue, QueueType

from bench import job

new_event_loop = uvloop.new_event_loop
_TYPE = QueueType(os.environ["BENCH_QUEUE_TYPE"])
broker = AioPikaBroker(
    os.environ["BENCH_URL"],
    qos=max(int(os.environ.get("BENCH_SLOTS", "1")), 128 if job.IS_DRAIN else 10),  # 10 is its default
    task_queues=[Queue(name="bench", type=_TYPE)],
    dead_letter_queue=Queue(name="bench.dead", type=_TYPE),
)


@broker.task
async def run(number: int, seconds: float, padding: str) -> int:
    """Do a job."""
    return await job.arun(number, seconds, padding)


async def astart() -> None:
    """Connect."""
    await broker.startup()


async def astop() -> None:
    """Let go of the connection."""
    await broker.shutdown()


async def aenqueue(number: int, seconds: float, padding: str) -> None:
    """Hand over one job."""
    await run.kiq(number, seconds, padding)
