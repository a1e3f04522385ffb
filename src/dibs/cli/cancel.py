"""`dibs cancel`: cancel waiting or running jobs."""

from __future__ import annotations

import argparse

from dibs.brokers.contract import CancelAnswer
from dibs.cli.arguments import add_broker, open_app
from dibs.errors import UnknownJob
from dibs.text.escaping import visible

_SAID: dict[CancelAnswer, str] = {
    "cancelled": "cancelled",
    "requested": "requested: a worker stops it; if it is running, other jobs of its executor may be restarted",
    "over": "over: the job had already finished",
    "unknown": "unknown",
}

_DESCRIPTION = """\
Cancel jobs. A waiting job will not run. A running job is stopped by its
worker: a coroutine is cancelled, and a function is interrupted. If the job
does not stop, its executor is killed, and the other jobs of that executor are
restarted.

If an id is unknown, the other jobs are still cancelled and the exit code is 2.
On RabbitMQ the answer is always "requested", even for an unknown id.
"""
_EPILOG = """\
answers:
  cancelled  the job was waiting and will not run
  requested  a worker will stop the job, unless it finishes first
  over       the job had already finished
"""


def add(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add the command to the command line."""
    parser = commands.add_parser(
        "cancel", help="cancel waiting or running jobs", description=_DESCRIPTION, epilog=_EPILOG
    )
    parser.add_argument("ids", nargs="+", metavar="ID", help="job ids")
    add_broker(parser)
    parser.set_defaults(run=run)


def run(options: argparse.Namespace) -> int:
    """Cancel them, and say what happened to each."""
    from dibs.client import audit  # noqa: PLC0415

    with open_app(options) as app:
        ids = list(dict.fromkeys(options.ids))
        for job_id in ids:
            app.job(job_id)  # tells an id that can't be one before anything is done
        answers = audit.cancel(app.broker, ids)
        location = app.broker.location
    unknown = [job_id for job_id in ids if answers[job_id] == "unknown"]
    for job_id in ids:
        if job_id not in unknown:
            print(f"{visible(job_id)}  {_SAID[answers[job_id]]}")
    if unknown:
        names = ", ".join(unknown[:5]) + (f" and {len(unknown) - 5} more" if len(unknown) > 5 else "")
        raise UnknownJob(f"No job with these ids in {location}: {names}.", id=unknown[0])
    return 0
