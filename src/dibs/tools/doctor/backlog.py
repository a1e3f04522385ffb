"""Findings about waiting jobs: they have no consumer, their task is unknown, or they are stuck or missing."""

from collections.abc import Iterator

from dibs.brokers.contract import QueueInfo
from dibs.model.names import family_of
from dibs.text.commands import command
from dibs.text.spelling import list_names
from dibs.tools.doctor.finding import Finding, count
from dibs.tools.doctor.overdue import waits_since
from dibs.tools.doctor.snapshot import DoctorSnapshot
from dibs.worker.other_apps import advise_unknown

_RESTART = " After a restart, RabbitMQ can also hold delayed jobs back for three minutes."
_WAIT = (
    "if the server has just restarted, wait three minutes, and lower dead_letter_worker_publisher_confirm_timeout in "
    "its advanced.config; "
)


def check(snapshot: DoctorSnapshot) -> Iterator[Finding]:
    """Yield the findings."""
    yield from _unconsumed(snapshot)
    yield from _unknown(snapshot)
    yield from _stuck(snapshot)
    yield from _overdue(snapshot)


def _unconsumed(snapshot: DoctorSnapshot) -> Iterator[Finding]:
    served = {queue for worker in snapshot.workers for queue in worker.queues}
    for queue in snapshot.queues:
        if queue.is_paused and (queue.ready or queue.delayed):
            later = f" and {count(queue.delayed, 'delayed job')}" if queue.delayed else ""
            yield Finding(
                name="paused",
                severity="warning",
                what=f"Queue {queue.name!r} is paused and has {count(queue.ready, 'waiting job')}{later}.",
                why="Its jobs will not start until the queue is resumed.",
                mend=snapshot.command("resume", queue.name),
            )
        elif queue.consumers or queue.name in served:
            continue
        elif stranded := _stranded(snapshot, queue):
            yield stranded
        elif queue.ready:
            family = None if queue.name in snapshot.named else family_of(queue.name, snapshot.named)
            yield Finding(
                name="nobody-consumes",
                severity="problem",
                what=f"{count(queue.ready, 'job')} ready in queue {queue.name!r}, and no worker consumes it.",
                why=f"A worker consumes a member of the family {family!r} only if -q names it."
                if family
                else "Jobs do not run until a worker consumes their queue.",
                mend=snapshot.worker_command(queue.name),
            )


def _stranded(snapshot: DoctorSnapshot, queue: QueueInfo) -> Finding | None:
    """Return a finding if jobs wait in a queue that the app does not declare, so that no restart will run them."""
    if snapshot.tasks is None or queue.name in snapshot.named or family_of(queue.name, snapshot.named):
        return None
    tasks = {task: number for (name, task), number in snapshot.backlog.counts.items() if name == queue.name and task}
    if not tasks:
        return None
    mend = snapshot.worker_command(queue.name) + "  # until the queue is empty"
    if snapshot.tasks.isdisjoint(tasks):
        advice = advise_unknown(min(tasks), snapshot.tasks, snapshot.other_apps)
        mend = advice or f"{_restore(min(tasks))}, or use the app that has it; then run: {mend}"
    return Finding(
        name="stranded",
        severity="problem",
        what=f"{count(sum(tasks.values()), 'job')} of {list_names(sorted(tasks))} in queue {queue.name!r}, which the "
        "app does not declare and no worker consumes.",
        why="A waiting job keeps its queue when its task moves to another one.",
        mend=mend,
    )


def _restore(task: str) -> str:
    return f"if the task was renamed or removed, register it with @app.task(name={task!r})"


def _unknown(snapshot: DoctorSnapshot) -> Iterator[Finding]:
    waiting = [(task, queue, number) for (queue, task), number in snapshot.backlog.counts.items() if task is not None]
    for task, queue, number in sorted(waiting):
        known = [worker.tasks for worker in snapshot.workers if queue in worker.queues]
        if any(tasks is None or task in tasks for tasks in known):
            continue
        is_ours = snapshot.tasks is not None and task in snapshot.tasks
        names = {name for tasks in known for name in tasks or ()} if known else set(snapshot.tasks or ())
        # Without a worker, only another name is worth a finding: a second app has its own.
        advice = advise_unknown(task, names, snapshot.other_apps if known else ())
        if not known and (is_ours or not advice or not snapshot.diagnostics.has_workers):
            continue
        start = snapshot.worker_command(queue)
        if not is_ours:
            start = command("worker", "module:app", q=queue, url=snapshot.url)
            start += f"  # with the app that has this task; {_restore(task)}"
        yield Finding(
            name="unknown-task",
            severity="problem" if known else "warning",
            what=f"{count(number, 'job')} of task {task!r} in queue {queue!r}, and no worker there has this task"
            + (" (neither does the app)." if snapshot.tasks is not None and not is_ours else "."),
            why="A job with an unknown task is retried for an hour, then becomes a dead letter.",
            mend=advice or start,
        )


def _stuck(snapshot: DoctorSnapshot) -> Iterator[Finding]:
    for job in snapshot.stuck:
        seconds = (snapshot.now - waits_since(job)) // 1000
        yield Finding(
            name="stuck",
            severity="problem",
            what=f"Job {job.id} has waited in queue {job.queue!r} for {seconds} s although a worker is idle.",
            why="An idle worker starts a ready job at once, so this worker cannot see or claim the job.",
            mend="restart the workers of that queue and check their logs",
        )


def _overdue(snapshot: DoctorSnapshot) -> Iterator[Finding]:
    server = snapshot.diagnostics.rabbitmq
    first = "first replay the jobs in dibs.dead, which count as missing; " if server and server.lost else ""
    for found in snapshot.overdue:
        seconds = (snapshot.now - waits_since(found.oldest)) // 1000
        example = f" Job {found.oldest.id} was due {seconds:,} s ago." if found.is_queue_empty else ""
        is_delayed = found.oldest.due is not None
        yield Finding(
            name="overdue",
            severity="problem" if found.has_worker else "warning",
            what=f"Queue {found.queue!r} lacks at least {count(found.count, 'job')} that should have been there for "
            f"over a minute.{example}",
            why="A policy (message-ttl, expires, max-length) or a deleted queue lost them, a cluster holds them back "
            "since it lost its majority, or a consumer took them without reporting it." + _RESTART * is_delayed,
            mend=f"{first}{_WAIT * is_delayed}after a cluster's outage, restart the node that stayed up; "
            "otherwise exclude the queues of dibs from such policies, and enqueue the lost jobs again: "
            + snapshot.command("jobs", q=found.queue, state="ready"),
        )
