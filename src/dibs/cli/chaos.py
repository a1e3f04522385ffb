"""`dibs chaos`: kill processes at random and check that no job is lost."""

import argparse
import random

from dibs.cli.input.amounts import read_seconds
from dibs.tools.chaos import require_linux
lazy from dibs.tools.chaos.plan import Plan
lazy from dibs.tools.chaos.scenario import ChaosOptions, run_chaos

DESCRIPTION = """\
Start producers and workers, kill them with SIGKILL at random moments, and
account for every job that was enqueued successfully. The exit code is 4 if a
job was lost or another guarantee was broken.

The test uses its own queues, named dibs-chaos.*, and leaves them empty.
"""
EPILOG = """\
faults:
  Three producers and four workers run. About once per second, some of their
  processes are killed, stopped or frozen. --seed, --jobs and --seconds
  determine the plan, but not which job a fault hits.

report:
  Each stored job must be done, or dead because it always fails or crashed
  three times. After a failure, the affected jobs are printed and the logs are
  kept. In the JSON report, "told" (stored) is the sum of done, dead,
  wrongly_dead, lost and open.

what the tasks' own records must show:
  by default        each tick of a schedule becomes one job
  without --flows   a job with a checkpoint skips no item, and one with
                    on_crash="bury" is neither repeated nor buried unstarted;
                    a reader ends with exactly what its job's last run wrote,
                    and no saved step is called again
  --limits          no key exceeds its limit or rate, ordered jobs keep their
                    order, and a run follows each unique or debounced call;
                    "unenforced" leaves out the keys, so that the check fails
  --flows           no job starts before its inputs have ended, each has their
                    results, and every flow ends
  --flows --limits  the key of a job that fans out stays in use until the
                    children have ended

allowed exceptions:
  A kill of the broker may repeat a tick or an ordered job, and a job that ran
  while the broker was down may exceed its limit. A job with on_crash="bury"
  may be buried as it is about to start, or run twice if RabbitMQ duplicates it.

requirements:
  The test needs Linux, and refuses to start if its queues have consumers.
  After a crash, RabbitMQ can hold a delayed job back for three minutes, so
  --patience must be longer than that.
"""


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the command's options."""
    parser.add_argument("--url", help="broker URL (default: a temporary SQLite file)")
    parser.add_argument("--jobs", type=int, default=1500, metavar="N", help="jobs to enqueue (default: 1500)")
    parser.add_argument(
        "--seconds",
        type=read_seconds,
        default=30.0,
        metavar="SECONDS",
        help="how long to inject faults, about one per second (default: 30)",
    )
    parser.add_argument("--seed", type=int, metavar="K", help="repeat the plan of another run (default: random)")
    parser.add_argument(
        "--patience", type=read_seconds, default=240.0, metavar="SECONDS",
        help="count unfinished jobs as lost after this long without progress (default: 240)",
    )  # fmt: skip
    parser.add_argument(
        "--limits", nargs="?", const="enforced", choices=("enforced", "unenforced"),
        help="check unique jobs and limits instead of schedules (without a value: enforced)",
    )  # fmt: skip
    parser.add_argument("--flows", action="store_true", help="check flows instead of schedules")
    parser.add_argument("--preload", action="store_true", help="start the workers with --preload")
    parser.add_argument(
        "--kill-broker",
        metavar="COMMAND",
        help="shell command that kills the broker, run every 20 seconds; requires --start-broker",
    )
    parser.add_argument("--start-broker", metavar="COMMAND", help="shell command that restarts the broker")
    parser.add_argument(
        "--json", action="store_true", help="print the report as JSON, and progress on standard error"
    )


def run(options: argparse.Namespace) -> int:
    """Run the chaos test."""
    require_linux()

    plan = Plan(
        seed=random.randrange(10**6) if options.seed is None else options.seed,
        jobs=options.jobs,
        seconds=options.seconds,
        hits_broker=options.kill_broker is not None,
        limits=options.limits,
        has_flows=options.flows,
    )
    return run_chaos(
        ChaosOptions(
            plan=plan,
            url=options.url,
            kill_broker=options.kill_broker,
            start_broker=options.start_broker,
            timeout=options.patience,
            preloads=options.preload,
            is_json=options.json,
        )
    )
