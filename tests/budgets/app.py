"""A task that does nothing, and a program that hands it over: `python -m tests.budgets.app one|many COUNT`."""

import os
import sys
import time

from dibs import Bury, Checkpoint, Dibs

app = Dibs(os.environ["DIBS_URL"], namespace=os.environ["DIBS_TEST_NAMESPACE"])


@app.task
def nothing(number: int) -> None:
    """Do nothing."""


@app.task
def marked(number: int) -> None:
    """Show in a trace, as a system call that dibs does not use."""
    os.getresuid()


@app.task(name="saving")
def saving(seconds: float, *, last: Checkpoint[str] = Checkpoint("")) -> None:
    """Save in a tight loop, with values that show in a trace. The dead letter has the last one."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        last.save(f"saved-{time.monotonic_ns()}.")
    raise Bury


if __name__ == "__main__":
    how, count = sys.argv[1], int(sys.argv[2])
    if how == "one":
        for number in range(count):
            nothing.enqueue(number)
    else:
        app.enqueue_many([nothing.prepare(number) for number in range(count)])
    app.close()
