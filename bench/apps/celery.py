"""Celery, with the settings that its documentation gives for work that must not be lost."""

import os

from celery import Celery

from bench import job

_URL = os.environ["BENCH_URL"]
#: On RabbitMQ, Celery can only send a result to a waiting caller.
_RESULTS = _URL if _URL.startswith("redis:") else None
app = Celery("bench", broker=_URL, backend=_RESULTS)
app.conf.update(
    task_acks_late=True,
    task_reject_on_worker_lost=True,
    task_default_queue_type=os.environ["BENCH_QUEUE_TYPE"],
    broker_transport_options={"confirm_publish": True},
    broker_pool_limit=16,  # a connection for each of the producer's threads
    worker_prefetch_multiplier=1,
    task_ignore_result=_RESULTS is None,
)


run = app.task(name="run")(job.run)


def enqueue(number: int, seconds: float, padding: str) -> None:
    """Hand over one job."""
    run.delay(number, seconds, padding)
