"""Findings about RabbitMQ's topology: queues that were declared differently, and missing delay levels."""

from collections.abc import Iterator

from dibs.model.diagnostics import Difference, RabbitDiagnostics
from dibs.model.names import DEAD_SUFFIX
from dibs.tools.doctor.finding import Finding, count, delete_queue
from dibs.tools.doctor.snapshot import DoctorSnapshot

#: The consequence if a queue has a different value for an argument.
_LACKS = {
    "x-delivery-limit": "The server drops a job after that many deliveries; from RabbitMQ 4.0 on the default is 20.",
    "durable": "The queue and its jobs are lost when the server restarts.",
}
_CLASSIC = "A classic queue is not replicated, does not count worker crashes, and is subject to consumer_timeout."
_ELSE = "dibs uses it as it is, but would declare it differently on a new server."


def check(snapshot: DoctorSnapshot) -> Iterator[Finding]:
    """Yield the findings."""
    server = snapshot.diagnostics.rabbitmq
    if server is None:
        return
    for error in server.unavailable.values():
        yield Finding(
            name="queue-unavailable",
            severity="problem",
            what=error,
            why="Its jobs can be neither enqueued nor run. The other queues are not affected.",
            mend="start its node, or close the connection that holds it; dibs then uses it again",
        )
    for difference in server.differences:
        is_level = difference.name.startswith(f"{server.prefix}dibs.delay.")
        yield _level(difference, server) if is_level else _form(difference, server)
    if server.missing_levels:
        yield Finding(
            name="missing-levels",
            severity="problem",
            what=f"Delay queues or exchanges are missing: {', '.join(server.missing_levels)}.",
            why="Delayed jobs and retries that waited in them are lost, and those that need them are not delivered. "
            "A policy with `expires` deletes delay queues, because they have no consumers.",
            mend="exclude the queues of dibs from such a policy, then restart the producers and workers: each "
            "declares the delay queues again with its first delayed job",
        )
    if server.lost:
        yield Finding(
            name="lost-jobs",
            severity="problem",
            what=f"{count(server.lost, 'delayed job')} could not be delivered: the queue was deleted, or had not yet "
            "recovered from a server crash.",
            why="The jobs stay in dibs.dead until you replay them.",
            mend=snapshot.command("dead replay", all=True, q="dibs") + "  # declares the queue again",
        )


def _level(difference: Difference, server: RabbitDiagnostics) -> Finding:
    return Finding(
        name="other-level",
        severity="problem",
        what=f"Delay queue {difference.name!r} has {difference.argument}={difference.found!r}, but dibs expects "
        f"{difference.wanted!r}.",
        why="Delayed jobs run at the wrong time, go to the wrong queue, or are lost.",
        mend=f"stop producers and workers, move its jobs, then {delete_queue(server, difference.name)}"
        "  # dibs declares it again with the next delayed job",
    )


def _form(difference: Difference, server: RabbitDiagnostics) -> Finding:
    is_classic = difference.fitting_type == "classic" or difference.found == "classic"
    empty = "replay or drop its dead letters" if difference.name.endswith(DEAD_SUFFIX) else "let workers empty it"
    mend = (
        f"{empty}, stop the workers, then {delete_queue(server, difference.name, is_empty=is_classic)}"
        "  # dibs declares it again"
    )
    if difference.fitting_type is not None:
        queue = difference.name.removeprefix(server.prefix)
        mend += f". Or keep it, and add to the app: app.queue({queue!r}, type={difference.fitting_type!r})"
    return Finding(
        name="other-form",
        severity="warning",
        what=f"Queue {difference.name!r} has {difference.argument}={difference.found!r}, but dibs expects "
        f"{difference.wanted!r}.",
        why=_CLASSIC if is_classic else _LACKS.get(difference.argument, _ELSE),
        mend=mend,
    )
