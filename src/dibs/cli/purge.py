"""`dibs purge`: delete the queued jobs of a queue."""

import argparse
import functools

from dibs.app import Dibs
from dibs.cli.input.arguments import DECLINED, add_broker, add_yes, confirm, open_app, read_queue
from dibs.cli.input.filters import suggesting_queues
from dibs.cli.output.catching_up import catching_up
from dibs.cli.output.formatting import count
from dibs.cli.output.job_format import print_others
from dibs.cli.output.location import describe_broker, print_broker
from dibs.cli.output.printing import print_note
from dibs.errors import BrokerError, LedgerUnavailable, UsageError
from dibs.ledger.job_info import JobSelection, Matches, SelectedJob, Status
from dibs.model.message import now_ms
from dibs.operations.actions import audit, impact
from dibs.operations.actions.cancelling import BulkCancel
from dibs.operations.actions.purging import purge
from dibs.operations.batches import in_batches, read_batches
from dibs.text.commands import command

_STAY_LISTED = "On RabbitMQ, a cancelled job can stay listed until a worker discards it after its delay."

DESCRIPTION = """\
Delete the queued jobs of a queue, and say which are left. Jobs that wait for a
key or a limit count as ready, and the pending jobs of flows as delayed.
--state all deletes both kinds. Running jobs and dead letters always stay.

RabbitMQ cannot purge delayed jobs. There, --state all cancels them, which needs
the ledger, and leaves the pending jobs that need no deleted job.

The jobs of a flow that need a deleted job are cancelled. The command says how
many those are.
"""


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the command's options."""
    parser.add_argument("queue", type=read_queue, metavar="QUEUE", help="the queue to purge")
    parser.add_argument(
        "--state", choices=["ready", "delayed", "all"], default="ready", help="the jobs to delete (default: ready)"
    )
    add_broker(parser)
    add_yes(parser)


def run(options: argparse.Namespace) -> int:
    """Ask, purge, and say how many jobs were deleted and which are left."""
    with open_app(options) as app, suggesting_queues(app.broker, [options.queue]):
        broker, queue, is_all = app.broker, options.queue, options.state == "all"
        states = impact.purgeable_states(broker) if is_all else [options.state]
        if options.state == "delayed" and "delayed" not in impact.purgeable_states(broker):
            cancel = command("cancel", q=queue, state="delayed", app=options.app or None, url=options.url)
            raise UsageError(f"RabbitMQ can't purge delayed messages. Cancel them instead: {cancel}")
        must_cancel = is_all and "delayed" not in states
        if not options.yes:
            print_others("purge", impact.of_purge(broker, queue, states))
        kind = "queued" if is_all else options.state
        asked = None if options.yes else now_ms()
        if not confirm(options, f"Delete every {kind} message of {queue} at {describe_broker(app)}?"):
            return DECLINED
        if must_cancel:
            purged, cancelled = _purge_and_cancel(app, queue)
        else:
            purged, cancelled = purge(broker, queue, options.state, asked), 0
        print(f"purged {purged}", flush=True)
        print_others("purge", audit.others("purge"))
        if cancelled:
            print_note(f"Cancelled {count(cancelled, 'delayed job', 'delayed jobs')}. {_STAY_LISTED}")
            print_others("cancel", audit.others("cancel"))
        elif not purged:
            print_broker(app, options)
        try:
            _tell_of_rest(app, options)
        except (BrokerError, LedgerUnavailable) as error:  # the purge has succeeded
            print_note(f"Other jobs, such as delayed ones, may be left. They could not be counted: {error}")
    return 0


def _purge_and_cancel(app: Dibs, queue: str) -> tuple[int, int]:
    """Return the numbers of purged and of cancelled jobs, for a broker that cannot purge delayed ones.

    Pending jobs are left, because a cancel would also stop their running inputs.
    """

    def cancel(jobs: list[SelectedJob]) -> int:
        answers = BulkCancel(app.broker, {"queue": queue, "status": "delayed"}, lambda _: Matches(jobs)).carry_out()
        return answers["cancelled"] + answers["requested"]

    with catching_up(app.broker.ledger) as ledger:
        unfinished = functools.partial(ledger.unfinished, JobSelection(queue=queue))
        waiting = unfinished().jobs
        cancelled = cancel([job for job in waiting if job.status == "delayed"])  # first, as they may become ready
        ready = {job.id: job for job in waiting if job.status == "ready"}
        # A job that is due may still be in a delay queue. The ledger then takes it for purged.
        due = [job.id for job in unfinished().jobs if job.id in ready and job.status != "running" and job.due]
        purged = purge(app.broker, queue, "ready")
        for batch in in_batches(due):
            app.broker.cancel(batch)
        # A worker has taken these since. An unchanged job may be a running one that no worker has reported.
        return purged, cancelled + cancel([job for job in unfinished().jobs if ready.get(job.id, job) != job])


def _tell_of_rest(app: Dibs, options: argparse.Namespace) -> None:
    suggest = functools.partial(command, app=options.app or None, url=options.url)
    queue = options.queue
    info = next((each for each in app.broker.queues([queue]) if each.name == queue), None)
    if info is None:
        return
    remove = f"To remove them: {suggest('purge', queue, state='all')}"
    if info.delayed is not None:
        pending = info.pending or 0
        _tell_left(remove, ready=info.ready, delayed=info.delayed - pending, pending=pending)
    else:
        if options.state != "all":
            _tell_left(f"{_STAY_LISTED} {remove}", delayed=_count_listed(app, queue, "delayed"))
        cancel = suggest("cancel", q=queue, state="pending")
        _tell_left(f"To cancel them, with their inputs: {cancel}", pending=_count_listed(app, queue, "pending"))
    if options.state == "all":
        _tell_left(f"To delete them: {suggest('dead drop', all=True, q=queue)}", dead=info.dead)
    if options.state == "ready" and (pauses := app.control.paused_tasks()):
        tasks = ", ".join(pause.task for pause in pauses)
        print_note(f"The jobs of paused tasks ({tasks}) count as delayed, and were not purged.")


def _count_listed(app: Dibs, queue: str, status: Status) -> int:
    with catching_up(app.broker.ledger) as ledger:
        return sum(map(len, read_batches(ledger, JobSelection(queue=queue, statuses=frozenset({status})))))


def _tell_left(advice: str, **counts: int) -> None:
    left = ", ".join(f"{number:,} {state}" for state, number in counts.items() if number > 0)
    if left:
        print_note(f"Jobs left in the queue: {left}. {advice}")
