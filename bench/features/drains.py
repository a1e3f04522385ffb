"""Prints the plain and the limited jobs per second: `python -m bench.features.drains URL JOBS`.

It uses no recent option, so `bench.features.rates` can run it with an earlier version of dibs.
"""

import sys
from contextlib import closing

from bench.features.limits import app, drain_rate
from bench.features.workers import dibs_worker

if __name__ == "__main__":
    app.use(sys.argv[1])
    with closing(app), dibs_worker("bench.features.limits:app", app.url):
        print(*(drain_rate(task, int(sys.argv[2])) for task in ("plain", "limited")))
