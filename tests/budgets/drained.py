"""A worker that drains a backlog of `bench.apps.kinds` in full batches: `python -m tests.budgets.drained [OPTIONS]`.

It prints how often its supervisor has called each function of dibs, and SQLite. Comprehensions and generator
expressions do not count. `executemany` counts once, because its number of rows depends on the times of the jobs.
It also prints the objects: the outcomes that were stored outside a group, and the deliveries made from a group.
Deliveries for the worker's snapshot do not count, because a timer decides whether it meets a full executor.
"""

import os
import sys
import threading
import traceback
from collections import Counter
from pathlib import Path

import dibs
from dibs.brokers.batches import Columns
from dibs.brokers.sql.ledger.recorder import Recorder
from dibs.cli.main import main
from dibs.ledger.statistics import MINUTE
from dibs.ledger.task_tally import TaskTally
from dibs.worker.supervisor.monitoring.snapshots import SnapshotPublisher
from tests.support.batching import fix_window

_PACKAGE = f"{Path(dibs.__file__).parent}{os.sep}"
_called, _statements, _objects = [], [], []


def note(frame, event, function):
    if event == "call":
        _called.append(frame.f_code)
        if frame.f_code is Recorder.count.__code__:
            _objects.extend(frame.f_locals["batch"].other_runs)
        elif frame.f_code is Columns.message.__code__ and not is_for_snapshot(frame):
            _objects.append(frame.f_locals["place"])
    elif event == "c_call" and function.__name__ in {"execute", "executemany"}:
        _statements.append(function.__name__)


def is_for_snapshot(frame):
    return any(caller.f_code is SnapshotPublisher._snapshot.__code__ for caller, _ in traceback.walk_stack(frame))


def ignore_new_minutes():
    """Keep a batch whole if a new minute begins during its runs. The tally would count each of them singly."""
    add = TaskTally.add_first_runs
    TaskTally.add_first_runs = lambda tally, runs, earliest, *, now: add(tally, runs, earliest + MINUTE, now=now)


if __name__ == "__main__":
    fix_window()
    ignore_new_minutes()
    threading.setprofile(note)
    sys.setprofile(note)
    status = main(["worker", "tests.budgets.kinds:app", "--burst", "-p", "1", "-c", "1", *sys.argv[1:]])
    sys.setprofile(None)
    print(len(_statements), "statements")
    print(len(_objects), "objects")
    for code, count in Counter(_called).most_common():
        if code.co_filename.startswith(_PACKAGE) and not code.co_name.endswith(("comp>", "<genexpr>")):
            print(count, f"{code.co_filename.removeprefix(_PACKAGE)}:{code.co_qualname}")
    sys.exit(status)
