"""`dibs chaos`: kill processes at random and check that no job is lost."""

from __future__ import annotations

import argparse
import random

from dibs.cli.input.amounts import read_seconds
from dibs.tools.chaos import require_linux

DESCRIPTION = """\
Start producers and workers, kill them with SIGKILL at random moments, and
account for every job that was enqueued successfully. The exit code is 4 if a
job was lost or another guarantee was broken.

The test uses its own queues, named dibs-chaos.*, and leaves them empty.
"""
EPILOG = """\
faults:
  Three producers and four workers run. About once per second, an executor, a
  supervisor, a whole worker, a producer or all of them get SIGKILL, or a
  worker gets SIGTERM, or a supervisor is frozen for up to four seconds. Killed
  processes restart within 1.5 seconds. --seed, --jobs and --seconds determine
  the plan, but not which job a fault hits.

report:
  Each stored job must be done, or dead because it always fails or crashed
  three times. The report counts jobs that are lost, wrongly dead, left over in
  a queue, or run although their enqueue failed. It also counts unexpected
  exits, and the time from each kill to the rerun. After a failure, the
  affected jobs are printed and the logs are kept. In the JSON report, "told"
  (stored) is the sum of done, dead, wrongly_dead, lost and open.

schedules:
  Schedules tick every second during the faults. Each tick must become exactly
  one job, or at least one if the broker is killed. They catch up 100 ticks;
  older ones are counted separately.

checkpoints:
  Some jobs work through numbered items for up to 12 seconds, and save a
  checkpoint after each. Their own records must show that no item is skipped.
  The report counts the repeated items, and the runs that continued the work of
  an earlier one. The oldest such run is spared for five seconds, so that
  RabbitMQ has stored its checkpoint. --flows has no such jobs.

jobs that must not be repeated:
  Some jobs have on_crash="bury", and are dead after one crash. Their own
  records must show that they run again only after a failure, and that none is
  buried without a run. Two exceptions are counted: the job was about to start
  when its executor or the broker was killed, or a kill may have duplicated its
  message on RabbitMQ. --flows has no such jobs.

unique jobs and limits:
  With --limits, nine jobs in ten share 20 keys with a limit of 2, and the
  producers also call a unique task. On RabbitMQ, some kills hit the worker
  that coordinates them. The tasks' own records must show that no key exceeds
  its limit, that a run starts after each unique call, and that every key is
  free at the end. Only a job that ran while the broker was down may overlap
  with others. "--limits unenforced" enqueues the same jobs without their keys,
  to show that this check then fails. Faults are skipped while the workers
  recover from earlier ones. Batches of short jobs with a shared key are added,
  so that the workers' claims collide on PostgreSQL.

rates, order and debouncing:
  --limits also adds short series of calls whose key has a rate, an order or
  debouncing. The records must show that no period has more starts than the
  rate and its burst allow, that each ordered key runs in order through retries
  and crashes, and that a run has the arguments of the last debounced call.
  Some jobs have costs, of which a period's largest does not count. Nor do
  starts that only a slow process has bunched. After a kill of the broker, an
  ordered job that has ended may run again. One task has three limits.

flows:
  With --flows, each job is the last one of a random flow, with results,
  fan-outs, retries and failures. The test also replays and drops dead letters,
  and cancels jobs. The tasks' own records must show that no job starts before
  its inputs have ended, that each has the right arguments, and that every flow
  ends. The faults are those of --limits.

keys that cover children:
  With --flows --limits, the jobs that fan out have a unique key, a limit or an
  order with covers_children=True. This replaces the other checks of --limits.
  Some of these jobs are cancelled or expire, and so do some children. No job
  may start while another one of its key waits for its children, and every key
  must be free at the end.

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

    from dibs.tools.chaos.plan import Plan  # noqa: PLC0415 -- needs Linux
    from dibs.tools.chaos.scenario import ChaosOptions, run_chaos  # noqa: PLC0415 -- needs Linux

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
