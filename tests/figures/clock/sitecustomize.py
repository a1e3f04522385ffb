"""Sets the clock of a process ahead, by one second for each byte of the file that `HOUR_CLOCK` names."""

import os
import time

if path := os.environ.get("HOUR_CLOCK"):
    real = time.time_ns
    time.time_ns = lambda: real() + os.stat(path).st_size * 10**9  # noqa: PTH116
    time.time = lambda: time.time_ns() / 1e9
