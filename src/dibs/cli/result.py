"""`dibs result`: print a job's result."""

import argparse
import math
import sys
from typing import Any

from dibs.app import Dibs
from dibs.brokers.contract import Broker
from dibs.cli.input.amounts import LONGEST_WAIT, read_seconds
from dibs.cli.input.arguments import add_broker, open_app
from dibs.cli.output.formatting import pretty
from dibs.client.state import state_of
from dibs.errors import JobFailed
from dibs.job import Job
from dibs.model.stored_values import json_of
from dibs.process.deadlines import within
from dibs.text.escaping import ascii_json, visible

DESCRIPTION = """\
Print the return value of a job as JSON. If there is none, the exit code gives
the reason.
"""
EPILOG = """\
exit codes:
  2  no job has this id
  5  the job is dead; its traceback is on standard error
  6  the job was cancelled
  7  the job has not finished yet
  8  the job is done, but its result was not kept
"""


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the command's options."""
    parser.add_argument("id", metavar="ID", help="the job id")
    parser.add_argument(
        "--wait", nargs="?", type=_seconds, const=math.inf, default=0.0, metavar="SECONDS",
        help="wait for the job to finish, at most SECONDS if given",
    )  # fmt: skip
    add_broker(parser)


def run(options: argparse.Namespace) -> int:
    """Print the result, or raise the reason why there is none. `main` has an exit code for each reason."""
    with open_app(options) as app:
        app.job(options.id)  # refuses an invalid id
        job: Job[bytes] = Job(options.id, _RawResults(app, within(options.wait or None, lambda: app.broker)))
        if not options.wait:  # a login may take longer than `result(0)` allows, and the command cannot poll
            app.broker.ledger.job(options.id)
        try:
            result = job.result(None if options.wait > LONGEST_WAIT else options.wait)
        except JobFailed as failure:
            error = _conceal(failure, app) if failure.traceback else failure
            if error.type_name:
                print(visible(error.traceback.rstrip()), file=sys.stderr)
            raise error from None
    print(visible(pretty(result)) if sys.stdout.isatty() else ascii_json(result.decode()))
    return 0


def _conceal(error: JobFailed, app: Dibs) -> JobFailed:
    """The handle of an unmarked job has its error, even if the app now says that the job or its cause is private."""
    job = app.broker.ledger.job(error.id) if state_of(app).private_tasks.names else None
    if job is None or not (job.is_private or job.reason == "dependency"):
        return error
    hidden = "; its error is hidden because the task is private" * (job.error is None)
    text = f"Job {error.id} is dead ({error.reason}){hidden}"
    return JobFailed(text, id=error.id, reason=error.reason, error=job.error or "")


class _RawResults:
    """A `JobReader` that returns results as they are stored, whatever the app knows of their tasks."""

    def __init__(self, app: Dibs, broker: Broker) -> None:
        self._app_state = state_of(app)
        self.broker = broker

    def read_result(self, task: str | None, result: bytes) -> Any:
        """Return the plain JSON."""
        del task
        return json_of(result)


def _seconds(text: str) -> float:
    try:
        seconds = read_seconds(text)
    except argparse.ArgumentTypeError as error:
        raise argparse.ArgumentTypeError(f"{error} Write the ID before --wait.") from None
    if math.isnan(seconds) or seconds < 0:
        raise argparse.ArgumentTypeError(f"{text!r}: must be 0 seconds or more.")
    return seconds
