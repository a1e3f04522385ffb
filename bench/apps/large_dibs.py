"""The large application on dibs. As a program, it enqueues a number of jobs."""

import os
import sys

from bench.apps import large
from dibs import Dibs

app = Dibs(os.environ["BENCH_URL"])
work = app.task(name="work")(large.work)

if __name__ == "__main__":
    app.enqueue_many(work.prepare() for _ in range(int(sys.argv[1])))
