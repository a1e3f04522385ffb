"""How fast the machine is at this moment. A virtual machine's cores are slower while its neighbours are busy."""

import os
import statistics
import subprocess
import sys

_SECONDS = 0.1
_LOOP = f"""
import time
steps, began = 0, time.monotonic()
while (took := time.monotonic() - began) < {_SECONDS}:
    for _ in range(20_000):
        pass
    steps += 20_000
print(steps / took / 1e6)
"""


def measure() -> float:
    """Return the million steps of an empty loop that a core makes in a second, while all cores run that loop."""
    command = [sys.executable, "-I", "-S", "-c", _LOOP]
    loops = [subprocess.Popen(command, stdout=subprocess.PIPE) for _ in os.sched_getaffinity(0)]
    return round(statistics.fmean(float(loop.communicate()[0]) for loop in loops), 1)
