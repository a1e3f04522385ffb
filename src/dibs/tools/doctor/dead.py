"""Findings about failing jobs: dead letters, and jobs that crash their executors."""

from collections import Counter
from collections.abc import Iterator

from dibs.ledger.periods import HOUR, floor
from dibs.ledger.statistics import MINUTE
from dibs.tools.doctor.finding import Finding, count
from dibs.tools.doctor.snapshot import MOST_JOBS, DoctorSnapshot

#: A warning needs `_MANY` dead letters of the last hour, and over `_TIMES` times the deaths of the hour before.
_MANY, _TIMES = 10, 2


def check(snapshot: DoctorSnapshot) -> Iterator[Finding]:
    """Yield the findings."""
    start = floor(snapshot.now - HOUR, MINUTE)  # as `dibs errors` rounds it
    letters = [job for job in snapshot.dead if (job.ended or 0) >= start]
    # A letter that was moved here from another broker is not in the statistics.
    died = max(sum(minute.dead for minute in snapshot.minutes if minute.start >= start), len(letters))
    before = max(
        sum(minute.dead for minute in snapshot.minutes if minute.start < start), len(snapshot.dead) - len(letters)
    )
    is_cut = (
        len(snapshot.dead) == MOST_JOBS > sum(minute.dead for minute in snapshot.minutes)
    )  # neither count is whole
    if len(letters) >= _MANY and died > _TIMES * before and not (is_cut and before):
        (reason, task, queue), most = Counter(
            (job.reason or "unknown", job.task or "plain messages", job.queue) for job in letters
        ).most_common(1)[0]
        yield Finding(
            name="dead-letters-grow",
            severity="warning",
            what=f"{died}{' or more' if is_cut else ''} jobs died in the last hour, "
            f"{'' if is_cut else f'{before} in the hour before; '}"
            f"{'at least ' if died > len(letters) else ''}{most} of them from {task} ({reason}).",
            why="A sudden rise usually means that a bug was deployed or a service is down.",
            mend=_inspect_and_replay(snapshot, queue, reason=reason, newer="1h"),
        )
    else:
        yield from _letters(snapshot)
    yield from _crashes(snapshot)


def _inspect_and_replay(snapshot: DoctorSnapshot, queue: str, **filters: str) -> str:
    replay = snapshot.command("dead replay", all=not filters, q=queue, **filters)
    return f"{snapshot.command('dead list', queue, **filters)}  # fix the cause, then: {replay}"


def _letters(snapshot: DoctorSnapshot) -> Iterator[Finding]:
    for queue in snapshot.queues:
        if queue.dead:
            yield Finding(
                name="dead-letters",
                severity="note",
                what=f"{count(queue.dead, 'dead letter')} in queue {queue.name!r}.",
                why="Dead letters do not run again until you replay them.",
                mend=_inspect_and_replay(snapshot, queue.name),
            )


def _crashes(snapshot: DoctorSnapshot) -> Iterator[Finding]:
    guilty = {job.id: job.task or "a plain message" for job in (*snapshot.waiting, *snapshot.dead) if job.crashes}
    if guilty:
        tasks = ", ".join(f"{task} ({number})" for task, number in Counter(guilty.values()).most_common(3))
        yield Finding(
            name="crashes",
            severity="warning",
            what=f"{count(len(guilty), 'job')} crashed an executor: {tasks}.",
            why="The usual causes are a lack of memory and a bug in native code. After three crashes a job becomes "
            "a dead letter.",
            mend=snapshot.command("job", next(iter(guilty))) + "  # shows the signal and the memory in use",
        )
