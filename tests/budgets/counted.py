"""A worker that lists the functions of dibs that a job passes in the supervisor: `python -m tests.budgets.counted`.

It prefetches nothing, and stops after `JOBS` jobs. Comprehensions do not count, because newer Pythons inline them.
"""

import os
import signal
import sys
import threading
from collections import Counter
from pathlib import Path

import dibs
from dibs.cli.main import main
from dibs.worker.supervisor import prefetch
from dibs.worker.supervisor.executors.handle import ExecutorHandle

JOBS = 60
_PACKAGE = f"{Path(dibs.__file__).parent}{os.sep}"
#: The functions that were called between the ends of two jobs.
_periods = [set()]


def note(frame, *_):
    _periods[-1].add((frame.f_code.co_filename, frame.f_code.co_qualname))
    if frame.f_code is ExecutorHandle.finish.__code__:
        _periods.append(set())
        if len(_periods) > JOBS:
            signal.raise_signal(signal.SIGTERM)


if __name__ == "__main__":
    prefetch.MOST = 1
    threading.settrace(note)
    sys.settrace(note)
    status = main(["worker", "tests.budgets.app:app", "-p", "1", "-c", "1"])
    sys.settrace(None)
    for (file, name), count in sorted(Counter(each for period in _periods[1:-1] for each in period).items()):
        if count >= 0.9 * JOBS and file.startswith(_PACKAGE) and not name.endswith("comp>"):
            print(f"{file.removeprefix(_PACKAGE)}:{name}")
    sys.exit(status)
