"""Dramatiq with publisher confirms."""

import os

import dramatiq
from dramatiq.brokers.rabbitmq import RabbitmqBroker
from dramatiq.middleware import AsyncIO

from bench import job

broker = RabbitmqBroker(url=os.environ["BENCH_URL"], confirm_delivery=True)
if job.IS_DRAIN:
    dramatiq.worker.QUEUE_PREFETCH = 128  # the variable `dramatiq_queue_prefetch` of its manual
if job.IS_ASYNC:
    broker.add_middleware(AsyncIO())
dramatiq.set_broker(broker)


# It has no result store on RabbitMQ, and logs a warning for each result that an actor returns.
def _run(number: int, seconds: float, padding: str) -> None:
    job.run(number, seconds, padding)


async def _arun(number: int, seconds: float, padding: str) -> None:
    await job.arun(number, seconds, padding)


run = dramatiq.actor(_arun if job.IS_ASYNC else _run, actor_name="run")


def enqueue(number: int, seconds: float, padding: str) -> None:
    """Hand over one job."""
    run.send(number, seconds, padding)
