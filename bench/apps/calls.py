"""The jobs of `bench.features.steps`, for every system. Times are those of the monotonic clock."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable

#: Starts a number of jobs, each with a number of steps from a given time on. The flag asks for coroutines. Returns a
#: function that waits, and returns the time at which each job's last step returned.
Start = Callable[[int, int, float, bool], Callable[[], list[float]]]
#: Seconds that the jobs get for their steps, in which the caller sends no statement.
_QUIET = 1.5


def measure(start: Start) -> None:
    """Run the jobs, steps and kind of the command line. Print the seconds until the last step has returned."""
    jobs, steps, is_async = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3] == "async"
    start(jobs, min(steps, 20), 0.0, is_async)()
    begin = time.monotonic() + 0.5 + 0.01 * jobs  # until then, the jobs start
    ends = start(jobs, steps, begin, is_async)
    time.sleep(max(0.0, begin - 0.1 - time.monotonic()))
    print("begun", flush=True)
    time.sleep(_QUIET)
    found = ends()
    print(json.dumps(max(found) - begin), flush=True)
