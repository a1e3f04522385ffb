"""Entries of RabbitMQ's ledger, with defaults for the fields that a test does not care about."""

from typing import Any

import msgspec

from dibs.brokers.rabbitmq.ledger.entries import Enqueued, Settled
from dibs.model.message import new_id, now_ms

HOUR = 3_600_000
NOW = now_ms()


def enqueued(at, keep=24 * HOUR):
    return Enqueued(new_id(), "a", "t", at, None, None, 4, keep, False, b"{}")


def ended(job, outcome, at, **fields):
    fields |= {
        "started": at,
        "ended": at,
        "enqueued": job.enqueued,
        "keep": job.keep,
        "crashes": 0,
        "is_private": False,
    }
    return Settled(id=job.id, queue="a", task="t", at=at, outcome=outcome, worker="w", attempt=1, **fields)


def enqueue_entry(job_id: str, *, at: int = NOW, **fields: Any) -> Enqueued:
    """Return the entry for a job that was enqueued."""
    plain = Enqueued(job_id, "a", "t", at, None, None, 4, 86_400_000, False, b"{}")
    return msgspec.structs.replace(plain, **fields)


def over(job_id: str, outcome: str = "done", *, at: int = NOW + 5, **fields: Any) -> Settled:
    """Return the entry for a job that is over."""
    plain = Settled(
        job_id, "a", "t", NOW // 1000 * 1000, outcome, at, "host:1", 1, 0, 86_400_000, False, at - 3, at - 1
    )
    return msgspec.structs.replace(plain, **fields)
