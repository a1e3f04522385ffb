"""Findings about the workers."""

from collections.abc import Iterator, Sequence
from itertools import combinations

from dibs.brokers.faults import STORAGE
from dibs.ledger.snapshot import WorkerInfo
from dibs.text.spelling import list_names
from dibs.tools.doctor.finding import Finding, count
from dibs.tools.doctor.snapshot import DoctorSnapshot

#: The most workers that a finding names.
_NAMED = 3


def check(snapshot: DoctorSnapshot) -> Iterator[Finding]:
    """Yield the findings."""
    yield from _failing(snapshot.workers)
    yield from _stopped_parts(snapshot.workers)
    yield from _silent(snapshot)
    yield from _of_several_apps(snapshot.workers)
    others = [worker for worker in snapshot.workers if worker.version != snapshot.version]
    if others:
        named = ", ".join(f"{worker.worker} {worker.version}" for worker in others[:_NAMED])
        yield Finding(
            name="versions-differ",
            severity="warning",
            what=f"dibs is {snapshot.version} here, but a different version on {len(others)} of "
            f"{count(len(snapshot.workers), 'worker')}: {named}{' …' if len(others) > _NAMED else '.'}",
            why="Versions of dibs are not made to use one broker at the same time.",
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


def _silent(snapshot: DoctorSnapshot) -> Iterator[Finding]:
    if jobs := snapshot.unattended:
        silent = list_names(sorted({job.worker for job in jobs}))
        yield Finding(
            name="worker-silent",
            severity="warning" if snapshot.workers else "problem",
            what=f"These jobs count as running, but their worker ({silent}) is silent: "
            f"{list_names([job.id for job in jobs])}.",
            why="That worker has died or lost its connection. Its jobs run again when another worker recovers them.",
            mend="wait; a running worker does that by itself" if snapshot.workers else snapshot.worker_command(),
        )


def _of_several_apps(workers: Sequence[WorkerInfo]) -> Iterator[Finding]:
    kinds = {(frozenset(worker.tasks or ()), frozenset(worker.queues)): worker.worker for worker in workers}
    for ((tasks, queues), worker), ((other_tasks, other_queues), other) in combinations(kinds.items(), 2):
        if (shared := queues & other_queues) and tasks - other_tasks and other_tasks - tasks:
            yield Finding(
                name="tasks-differ",
                severity="note",
                what=f"Workers {worker} and {other} share queue {min(shared)!r}, but each has tasks that the other "
                f"lacks, such as {min(tasks - other_tasks)} and {min(other_tasks - tasks)}.",
                why="Two apps without namespaces run each other's tasks of the same name, and end each other's "
                "schedules. During a deployment, the difference is harmless.",
                mend="if they are two apps, give each a namespace=",
            )
            return
