"""A task that does nothing, and a program that hands it over: `python -m tests.work.app one|many COUNT`."""

from __future__ import annotations

import os
import sys

from dibs import Dibs

app = Dibs(os.environ["DIBS_URL"], namespace=os.environ["DIBS_TEST_NAMESPACE"])


@app.task
def nothing(number: int) -> None:
    """Do nothing."""


@app.task
def marked(number: int) -> None:
    """Show in a trace, as a system call that dibs does not use."""
    os.getresuid()


if __name__ == "__main__":
    how, count = sys.argv[1], int(sys.argv[2])
    if how == "one":
        for number in range(count):
            nothing.enqueue(number)
    else:
        app.enqueue_many([nothing.prepare(number) for number in range(count)])
    app.close()
