"""`dibs worker`: run a worker."""

import argparse
import os
import sys

from dibs.cli.input.amounts import read_seconds
from dibs.cli.input.parser import Parser
from dibs.system.parent_watch import follow_parent
from dibs.worker.django_advice import USE_MANAGE, lacks_manage
from dibs.worker.options import WorkerOptions
from dibs.worker.supervisor.monitoring.worker_log import configure_logging
from dibs.worker.supervisor.reload import run_reloading
from dibs.worker.supervisor.signals import unstoppable
from dibs.worker.supervisor.supervisor import Supervisor

DESCRIPTION = """\
Run a worker: one supervisor process, and executor processes that run the jobs.

On SIGTERM or Ctrl-C, the worker takes no new jobs and gives running jobs
--grace seconds to finish. It then kills and requeues the rest, which costs them
no attempt. Neither their finally blocks nor their executor's on_stop hooks run.
A second signal kills them at once, but a SIGTERM within a second of the first
signal is the same request.

The exit code is 2 if the app cannot be imported, has no tasks or lacks a queue
that an option names, or if the last executor cannot be replaced. With --reload,
a worker that cannot load the app waits for a file to change.
"""
EPILOG = """\
JSON log (one object per line):
  time, level, logger, message  in every line
  job, task, queue, attempt     in events about a job
  error                         the exception, cut to 200 characters
  exception                     the traceback
  command                       the command that shows the failed job

environment:
  DIBS_RELEASE      your application's version, which the worker reports
  DIBS_SECRET_KEYS  the keys of Secret; dibs enqueue reads them too

examples:
  dibs worker tasks:app
  dibs worker shop/tasks.py --reload
  dibs worker shop.tasks:app -q mail -p 2 -c 20
"""
_FOREIGN_OPTIONS = {
    "-l.*|--log(ging)?[-_]?level(=.*)?": (
        "A worker has no option for the log level: it logs INFO and above, and -v adds every successful job. "
        "For your tasks' lines, set the level in the app's module: logging.basicConfig(level=logging.DEBUG)"
    ),
    "-A.*|--app(=.*)?": "Name the app without an option, as module:app.",
    "-Q.*|--queues(=.*)?": "To choose queues, repeat -q QUEUE.",
    "-X.*|--exclude[-_]queues(=.*)?": "To leave queues out, repeat --exclude-queue QUEUE.",
    "--max-idle-time(=.*)?": "To exit after a time without a job, use --max-idle SECONDS.",
    "--(concurrency|threads)(=.*)?": "-p N sets the processes, and -c N the concurrent jobs in each.",
    "-B|--beat|--with-scheduler": "Schedules need no option: every worker runs them.",
}


def configure(parser: Parser) -> None:
    """Add the command's options."""
    parser.foreign_options = _FOREIGN_OPTIONS
    parser.advice = USE_MANAGE * lacks_manage()
    default = os.environ.get("DIBS_APP")
    parser.add_argument(
        "app",
        nargs="?" if default else None,
        default=default,
        metavar="module:app",
        help="the app's module or file, found from the working directory; ':app' is optional (default: $DIBS_APP)",
    )
    parser.add_argument("--url", help="broker URL (default: the app's URL)")
    parser.add_argument(
        "-q",
        "--queue",
        action="append",
        default=[],
        dest="queues",
        metavar="QUEUE",
        help="only this queue; repeatable (default: all queues of the app)",
    )
    parser.add_argument(
        "--exclude-queue",
        action="append",
        default=[],
        dest="excluded_queues",
        metavar="QUEUE",
        help="all queues of the app except this one; repeatable",
    )
    parser.add_argument(
        "--queue-order",
        choices=("turns", "strict"),
        default="turns",
        help="strict: take a job of a later -q only when the earlier ones have none ready (default: turns)",
    )
    parser.add_argument(
        "-c",
        "--slots",
        type=int,
        default=1,
        metavar="N",
        help="concurrent jobs per executor, up to 1,000,000 (default: 1)",
    )
    parser.add_argument(
        "-p", "--processes", type=int, metavar="N", help="executors, up to 10,000 (default: one per available CPU)"
    )
    parser.add_argument(
        "--max-processes",
        type=int,
        metavar="N",
        help="never more than N executors at once; without it, replacements and crashes can exceed -p",
    )
    parser.add_argument(
        "--preload", action="store_true", help="import the app once and fork the executors from it (Linux only)"
    )
    parser.add_argument("--burst", action="store_true", help="exit when no job is ready")
    parser.add_argument(
        "--max-idle",
        type=read_seconds,
        metavar="SECONDS",
        help="exit after this time without a job; an outage of the broker does not count",
    )
    parser.add_argument(
        "--reload", action="store_true", help="restart when a .py file under the working directory changes"
    )
    parser.add_argument(
        "--grace",
        type=read_seconds,
        default=25.0,
        metavar="SECONDS",
        help="time for running jobs to finish at shutdown, before they are killed (default: 25)",
    )
    parser.add_argument(
        "--max-memory", type=int, metavar="MB", help="replace an executor that uses more memory after a job"
    )
    parser.add_argument("--max-jobs", type=int, metavar="N", help="replace an executor after N jobs")
    parser.add_argument(
        "--metrics", metavar="[HOST:]PORT", help="serve /metrics, /healthz and /readyz (default host: 127.0.0.1)"
    )
    parser.add_argument("--log", choices=("text", "json"), default="text", help="log format (default: text)")
    parser.add_argument(
        "-v", "--verbose", action="store_true", help="log every successful job (the default at a terminal)"
    )


def run(options: argparse.Namespace) -> int:
    """Run the worker."""
    follow_parent()
    if is_terminal := sys.stderr.isatty():
        sys.stderr = unstoppable(sys.stderr)
    configure_logging(options.app, options.url, as_json=options.log == "json")
    worker = WorkerOptions(
        app=options.app,
        url=options.url,
        queues=tuple(options.queues),
        excluded_queues=tuple(options.excluded_queues),
        queue_order=options.queue_order,
        slots=options.slots,
        processes=options.processes,
        max_processes=options.max_processes,
        is_burst=options.burst,
        max_idle=options.max_idle,
        grace=options.grace,
        max_memory=options.max_memory,
        max_jobs=options.max_jobs,
        preloads=options.preload,
        metrics=options.metrics,
        is_verbose=options.verbose or is_terminal,
        logs_json=options.log == "json",
    )
    if options.reload:
        run_reloading(worker)
    else:
        Supervisor(worker).run()
    return 0
