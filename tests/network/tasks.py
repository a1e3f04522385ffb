"""Jobs that write down their runs. A job with `waits` runs until the file `go` exists beside the history."""

import os
import time
from pathlib import Path

from dibs import Dibs, Every, Limit
from tests.support.evidence import record

HISTORY = Path(os.environ.get("DIBS_TEST_LOG", "/dev/null"))


def work(job, waits=False):
    record(HISTORY, "start", job)
    ending = "stop"
    try:
        while waits and not HISTORY.with_name("go").exists():
            if HISTORY.with_name(f"fail-{os.getpid()}").exists():
                raise ConnectionError("the network is down")
            time.sleep(0.05)
        ending = "end"
    finally:
        record(HISTORY, ending, job)


def make_app(url):
    app = Dibs(url)
    app.task(name="plain")(work)
    app.task(name="ordered", limit=Limit("order", ordered=True))(work)
    app.task(name="alone", limit=Limit("alone", running=1), on_lost="stop")(work)
    app.task(name="unique", unique="job")(work)
    app.task(name="sweep", unique=True, schedule=Every(seconds=2))(lambda: None)
    return app


app = make_app(None)
