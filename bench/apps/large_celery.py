"""The large application on Celery, with its default settings. As a program, it enqueues a number of jobs."""

import os
import sys

from celery import Celery

from bench.apps import large

app = Celery("large", broker=os.environ["BENCH_URL"])
work = app.task(name="work")(large.work)

if __name__ == "__main__":
    for _ in range(int(sys.argv[1])):
        work.delay()
