"""Findings about the clocks of this machine, the workers and the server."""

from collections.abc import Iterator

from dibs.tools.doctor.finding import Finding
from dibs.tools.doctor.snapshot import DoctorSnapshot

#: The tolerated skew in ms. Records are accurate to a second, and take a moment to arrive.
_ALLOWED = 5000


def check(snapshot: DoctorSnapshot) -> Iterator[Finding]:
    """Yield the findings."""
    for worker in snapshot.workers:
        ahead = max(worker.at, worker.started) - snapshot.now
        if ahead > _ALLOWED:
            yield _skew(f"The clock of worker {worker.worker} is {ahead / 1000:.0f} s ahead of this machine's.")
    early = {
        job.worker: job.enqueued - job.started
        for job in snapshot.started
        if job.started is not None and job.enqueued is not None and job.started < job.enqueued - _ALLOWED
    }
    for name, gap in early.items():
        yield _skew(
            f"Worker {name or 'unknown'} started a job {gap / 1000:.0f} s before it was enqueued: a clock is "
            "wrong or was changed."
        )
    server = snapshot.diagnostics.rabbitmq
    offset = server.management.clock_offset if server is not None and server.management is not None else None
    if snapshot.diagnostics.postgres is not None:
        offset = snapshot.diagnostics.postgres.clock_offset
    if offset is not None and abs(offset) * 1000 > _ALLOWED:
        yield _skew(
            f"The server's clock is {abs(offset):.0f} s {'ahead of' if offset > 0 else 'behind'} this machine's."
        )


def _skew(what: str) -> Finding:
    return Finding(
        name="clock-skew",
        severity="warning",
        what=what,
        why="Delays, expires= and the times in the ledger depend on the system clocks.",
        mend="synchronize the clock of each machine with NTP",
    )
