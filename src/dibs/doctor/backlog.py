"""What is wrong with what waits: nobody takes it, nobody knows it, or it does not come."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from dibs.doctor.finding import Finding, count
from dibs.doctor.scene import Scene, waits_since
from dibs.text.commands import command

#: A job that is not in its queue so many ms after its time is overdue.
_LATE = 60_000


def check(scene: Scene) -> Iterator[Finding]:
    """Yield what is wrong."""
    yield from _unconsumed(scene)
    yield from _unknown(scene)
    yield from _stuck(scene)
    yield from _overdue(scene)


def _unconsumed(scene: Scene) -> Iterator[Finding]:
    served = {queue for worker in scene.workers for queue in worker.queues}
    for queue in scene.queues:
        waiting = queue.ready + (queue.delayed or 0)
        if queue.is_paused and waiting:
            yield Finding(
                name="paused",
                severity="warning",
                what=f"Queue {queue.name!r} is paused and has {count(waiting, 'waiting job')}.",
                why="Its jobs will not start until the queue is resumed.",
                mend=scene.command("resume", queue.name),
            )
        elif queue.ready and not queue.consumers and queue.name not in served:
            yield Finding(
                name="nobody-consumes",
                severity="problem",
                what=f"{count(queue.ready, 'job')} ready in queue {queue.name!r}, and no worker consumes it.",
                why="Jobs do not run until a worker consumes their queue.",
                mend=scene.worker_command(queue.name),
            )


def _unknown(scene: Scene) -> Iterator[Finding]:
    waiting = [(task, queue, number) for (queue, task), number in scene.backlog.counts.items() if task is not None]
    for task, queue, number in sorted(waiting):
        known = [worker.tasks for worker in scene.workers if queue in worker.queues]
        if not known or any(tasks is None or task in tasks for tasks in known):
            continue
        is_ours = scene.tasks is not None and task in scene.tasks
        yield Finding(
            name="unknown-task",
            severity="problem",
            what=f"{count(number, 'job')} of task {task!r} in queue {queue!r}, and no worker there has this task"
            + (" (neither does the app)." if scene.tasks is not None and not is_ours else "."),
            why="A job with an unknown task is retried for an hour, then becomes a dead letter.",
            mend=scene.worker_command(queue)
            if is_ours
            else command("worker", "module:app", q=queue, url=scene.url) + "  # with the app that has this task",
        )


def _stuck(scene: Scene) -> Iterator[Finding]:
    for job in scene.stuck:
        seconds = (scene.now - waits_since(job)) // 1000
        yield Finding(
            name="stuck",
            severity="problem",
            what=f"Job {job.id} has waited in queue {job.queue!r} for {seconds} s although a worker is idle.",
            why="An idle worker starts a ready job at once, so this worker cannot see or claim the job.",
            mend="restart the workers of that queue and check their logs",
        )


def _overdue(scene: Scene) -> Iterator[Finding]:
    """Look for delayed jobs that ought to be in their queue by now, where the queue itself has nothing."""
    empty = {queue.name for queue in scene.queues if not queue.ready and queue.delayed is None}
    late = [
        job
        for job in scene.waiting
        if job.due is not None and job.due < scene.now - _LATE and job.queue in empty and job.status == "ready"
        if not scene.may_be_gated(job)
    ]
    for queue, number in sorted(Counter(job.queue for job in late).items()):
        yield Finding(
            name="overdue",
            severity="warning",
            what=f"Queue {queue!r} is empty, but {count(number, 'delayed job')} should have arrived over a minute "
            "ago.",
            why="The jobs are stuck in a delay queue, or a worker holds them without reporting it.",
            mend="check that the workers of this queue respond, and inspect the dibs.delay.* queues on the server",
        )
