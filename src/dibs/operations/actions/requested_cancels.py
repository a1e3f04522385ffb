"""On RabbitMQ a cancelled job waits until a worker receives it. A question does not offer such a job again."""

from __future__ import annotations

from dibs.ledger.job_info import SelectedJob
from dibs.ledger.ledger import Ledger


def leave_out_requested(ledger: Ledger, jobs: list[SelectedJob]) -> tuple[list[SelectedJob], str]:
    """Return the jobs without a cancel request, and a sentence on the others if there are any."""
    requested = ledger.awaiting_cancel(jobs)
    noun = "job" if len(requested) == 1 else "jobs"
    note = f"Left out: {len(requested):,} {noun} whose cancel is already requested." if requested else ""
    return [job for job in jobs if job.id not in requested], note
