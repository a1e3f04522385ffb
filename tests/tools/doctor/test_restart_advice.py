"""Delayed jobs that a restarted RabbitMQ holds back look lost. Enqueueing them again would run them twice."""

import msgspec
import pytest

from dibs.ledger.job_info import JobInfo
from dibs.model.diagnostics import Diagnostics
from dibs.tools.doctor.overdue import MissingJobs
from dibs.tools.doctor.snapshot import DoctorSnapshot
from tests.tools.doctor.looking import found


@pytest.mark.parametrize("due", [1, None])
def test_the_doctor_tells_to_wait_only_for_delayed_jobs(due):
    job = JobInfo(id="one", task="t", queue="a", status="ready", priority=4, attempt=1, enqueued=1, due=due)
    missing = MissingJobs(queue="a", count=1, oldest=job, is_queue_empty=True, has_worker=True)
    seen = DoctorSnapshot(diagnostics=Diagnostics(location="amqp://host", server="RabbitMQ"), now=90_000, version="1")

    told = found(msgspec.structs.replace(seen, overdue=[missing]))["overdue"]

    assert ("three minutes" in told.why) == bool(due)
    assert ("dead_letter_worker_publisher_confirm_timeout" in told.mend) == bool(due)
