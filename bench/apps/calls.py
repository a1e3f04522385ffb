"""The jobs of `bench.features.steps`, for every system. Times are those of the monotonic clock."""

import os
import sys
import time
from collections.abc import Callable
from pathlib import Path

#: Starts a number of jobs, each with a number of steps from a given time on. The flag asks for coroutines.
Start = Callable[[int, int, float, bool], object]
#: Has a line for each job that has ended. Asking the system for the results would add statements.
_ENDS = Path(os.environ["BENCH_FOLDER"], "ends")


def note_end() -> None:
    """Record that a job's last step has returned."""
    with _ENDS.open("a") as file:
        file.write(f"{time.monotonic()}\n")


def _await_ends(jobs: int) -> float:
    while (text := _ENDS.read_text()).count("\n") < jobs:
        time.sleep(0.02)
    return max(map(float, text.split()))


def measure(start: Start) -> None:
    """Run the jobs, steps and kind of the command line. Print the seconds until the last step has returned."""
    jobs, steps, is_async = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3] == "async"
    _ENDS.touch()
    start(jobs, min(steps, 20), 0.0, is_async)
    _await_ends(jobs)
    begin = time.monotonic() + 0.5 + 0.01 * jobs  # until then, the jobs start
    start(jobs, steps, begin, is_async)
    time.sleep(max(0.0, begin - 0.1 - time.monotonic()))
    print("begun", flush=True)
    print(_await_ends(2 * jobs) - begin, flush=True)
