"""A `JobInfo` and a `QueueInfo`, with defaults for the fields that a test does not care about."""

import msgspec

from dibs.brokers.contract import QueueInfo
from dibs.ledger.job_info import JobInfo

NOW = 1_800_000_000_000


def a_job(**fields: object) -> JobInfo:
    given = {"id": "j", "task": "t", "queue": "a", "status": "ready", "priority": 0, "attempt": 1} | fields
    return msgspec.convert(given, JobInfo)


def a_queue(**fields: object) -> QueueInfo:
    given = {"name": "a", "ready": 0, "running": None, "delayed": None, "dead": 0, "consumers": 1} | fields
    return msgspec.convert(given, QueueInfo)
