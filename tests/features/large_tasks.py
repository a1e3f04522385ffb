"""Tasks with large arguments or results, and a model of which only one copy fits."""

import fcntl
import os
import time

from dibs import Backoff, Dibs, Limit
from tests.features.stream_tasks import LOG, begin, is_told
from tests.support.evidence import record

HELD = []


def load_model():
    HELD.append(LOG.with_name("gpu").open("a"))
    try:
        fcntl.flock(HELD[-1], fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        record(LOG, "second copy", "")


def wait(key, word="go"):
    begin(key)
    while not is_told(word):
        time.sleep(0.01)


def crash(key, times):
    if begin(key) <= times:
        os._exit(7)


def convert(key, document):
    wait(key)
    return len(document)


def embed(size):
    return "x" * size


def make_app(url, namespace):
    app = Dibs(url, namespace=namespace, defaults={"retries": 0, "backoff": Backoff(first=0)})
    app.on_start(load_model)
    for function in (wait, crash, convert):
        app.task(name=function.__name__)(function)
    app.task(name="touch")(lambda: None)
    app.task(name="nap")(lambda: time.sleep(0.05))
    app.task(name="hasty", timeout=0.2)(wait)
    app.task(name="metered", limit=Limit("meter", rate=1000, per=1))(crash)
    app.task(name="private", private=True)(convert)
    app.task(name="limited", limit=Limit("many", running=500))(convert)
    app.task(name="limited_touch", limit=Limit("many", running=500))(lambda: None)
    app.task(name="embed", max_result_bytes=15 * 1024 * 1024)(embed)
    app.task(name="measure")(lambda text: len(text))  # noqa: PLW0108
    return app


app = make_app(None, os.environ.get("DIBS_TEST_NAMESPACE", ""))
