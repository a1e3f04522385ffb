"""`dibs workers`: list running workers."""

import argparse
import time
from typing import Any

import msgspec

from dibs.cli.input.arguments import add_broker, add_json, open_app
from dibs.cli.output.formatting import age
from dibs.cli.output.location import describe_broker
from dibs.cli.output.printing import print_json, print_table
from dibs.ledger.slots import busy
from dibs.ledger.snapshot import WorkerInfo, total_memory
from dibs.text.escaping import megabytes, visible

DESCRIPTION = """\
List the running workers with their queues, slots, memory and version. "done"
and "failed" count runs since the worker started. The figures are up to a
second old. "memory" is that of the supervisor and its executors together.
"""
EPILOG = """\
JSON output (an array; times are milliseconds since 1970):
  worker, host, pid     "worker" is host:pid
  version, app          the version of dibs, and module:app
  release               the worker's DIBS_RELEASE, or null
  started, at           the times of the start and of this report
  queues, tasks, slots  "tasks" is null if the worker does not report them
  ended                 runs by outcome: done, fan-out, retry, dead, cancelled
  memory_bytes          the supervisor's memory
  is_ending             true while the worker shuts down
  errors                why "executors", "schedules" or "gate" cannot start
  executors             pid, started, memory_bytes, finished, state, held and
                        running of each
  executors[].running   at most 100 jobs: id, task, queue, attempt, since and
                        progress of each
"""


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the command's options."""
    add_broker(parser)
    add_json(parser)


def run(options: argparse.Namespace) -> int:
    """Print the table."""
    with open_app(options) as app:
        workers = app.control.workers()
        location = describe_broker(app)
    if options.json:
        print_json(msgspec.to_builtins(workers))
        return 0
    now = time.time()
    print(location)
    rows = [_row(worker, now) for worker in workers]
    if any(worker.release for worker in workers):
        rows = [row | {"release": worker.release} for row, worker in zip(rows, workers, strict=True)]
    print_table(rows, "no workers")
    for worker in workers:
        for error in worker.errors.values():
            print(visible(f"{worker.worker}: {error}"))
    return 0


def _row(worker: WorkerInfo, now: float) -> dict[str, Any]:
    return {
        "worker": worker.worker + " (stopping)" * worker.is_ending,
        "queues": ", ".join(worker.queues),
        "slots": worker.slots,
        "running": busy(worker),
        "done": worker.ended.get("done", 0),
        "failed": worker.ended.get("retry", 0) + worker.ended.get("dead", 0),
        "memory": megabytes(total_memory(worker)),
        "started": age(worker.started, now),
        "version": worker.version,
    }
