"""Findings about the workers."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from dibs.brokers.faults import STORAGE
from dibs.ledger.snapshot import WorkerInfo
from dibs.text.spelling import list_names
from dibs.tools.doctor.finding import Finding, count
from dibs.tools.doctor.snapshot import DoctorSnapshot

#: The most workers that a finding names.
_NAMED = 3
#: The beginnings of the versions before each one.
_OLDER = {"0.2": ("0.1.",), "0.3": ("0.1.", "0.2."), "0.5": ("0.1.", "0.2.", "0.3.", "0.4.")}


def is_too_old(worker: WorkerInfo, needs: str = "0.2") -> bool:
    """Tell whether a worker is older than a version. 0.2 has schedules, unique jobs and limits."""
    return worker.version.startswith(_OLDER[needs])


def report_too_old(workers: Sequence[WorkerInfo], feature: str, why: str, *, needs: str = "0.2") -> Iterator[Finding]:
    """Name those of these workers that are too old for a feature in use."""
    if old := [f"{worker.worker} ({worker.version})" for worker in workers if is_too_old(worker, needs)]:
        yield Finding(
            name="workers-too-old",
            severity="problem" if len(old) == len(workers) else "warning",
            what=f"These workers are too old for {feature}: {list_names(old)}.",
            why=why,
            mend=f"install dibs {needs} or newer there, then restart these workers",
        )


def check(snapshot: DoctorSnapshot) -> Iterator[Finding]:
    """Yield the findings."""
    yield from _failing(snapshot.workers)
    yield from _stopped_parts(snapshot.workers)
    others = [worker for worker in snapshot.workers if worker.version != snapshot.version]
    if others:
        named = ", ".join(f"{worker.worker} {worker.version}" for worker in others[:_NAMED])
        yield Finding(
            name="versions-differ",
            severity="warning",
            what=f"dibs is {snapshot.version} here, but a different version on {len(others)} of "
            f"{count(len(snapshot.workers), 'worker')}: {named}{' …' if len(others) > _NAMED else '.'}",
            why="Older versions do not support all features of newer ones.",
            mend="install the newest dibs on each machine, then restart the workers",
        )
    if not snapshot.diagnostics.has_workers:
        return
    served = {queue for worker in snapshot.workers for queue in worker.queues}
    for queue in snapshot.queues:
        if queue.consumers and queue.name not in served:
            yield Finding(
                name="silent-consumer",
                severity="note",
                what=f"Queue {queue.name!r} has a consumer that sends no worker heartbeats.",
                why="It is another program, or a worker that is hung, stopped or still starting.",
                mend="if it is a dibs worker, restart it",
            )


def _failing(workers: Sequence[WorkerInfo]) -> Iterator[Finding]:
    if failing := [worker for worker in workers if STORAGE in worker.errors]:
        yield Finding(
            name="worker-failing",
            severity="problem",
            what=f"These workers cannot take or finish jobs: {list_names([worker.worker for worker in failing])}.",
            why=failing[0].errors[STORAGE],
            mend="remove that cause; the workers try again by themselves",
        )


def _stopped_parts(workers: Sequence[WorkerInfo]) -> Iterator[Finding]:
    for part in sorted({part for worker in workers for part in worker.errors} - {STORAGE}):
        stopped = [worker for worker in workers if part in worker.errors]
        yield Finding(
            name="worker-incomplete",
            severity="problem",
            what=f"The {part} of these workers cannot start: {list_names([worker.worker for worker in stopped])}.",
            why=stopped[0].errors[part],
            mend="remove that cause; the workers try again by themselves",
        )
