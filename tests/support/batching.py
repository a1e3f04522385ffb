"""The `dibs` command with full batches on any machine: `python -m tests.support.batching worker …`.

A worker's batches follow the speed of the machine, and a stall ends them. Here they grow to the largest size.
The supervisor leaves held reports in the mirror, unless `DIBS_TEST_READS_MIRROR` is set.
"""

import os
import sys

from dibs.cli.main import main
from dibs.worker.executor import ipc
from dibs.worker.supervisor import prefetch
from dibs.worker.supervisor.executors import handle


def fix_window():
    """Call this in the supervisor."""
    prefetch.AHEAD = prefetch.RECALL_AFTER = 60.0
    if "DIBS_TEST_READS_MIRROR" not in os.environ:
        handle._FIRST_READ = 60.0


def hold_outcomes():
    """Call this in the executor, from the module of its app. It then reports when it runs out of jobs or of room."""
    ipc.HOLD_SECONDS, ipc.AMPLE_JOBS = 60.0, 0


if __name__ == "__main__":
    fix_window()
    sys.exit(main(sys.argv[1:]))
