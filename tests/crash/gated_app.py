"""The app of test_gated_jobs.py. Its tasks record their own starts and ends."""

import os
import signal
import time

from dibs import Dibs, Limit
from tests.support.evidence import record


def work(path: str, key: str, action: str = "") -> str:
    record(path, "start", key)
    if action == "crash":
        os.kill(os.getpid(), signal.SIGKILL)
    time.sleep({"hang": 3600, "linger": 0.2}.get(action, 0.001))
    record(path, "end", key)
    return key


def make_app(url=None, namespace=""):
    made = Dibs(url, namespace=namespace, defaults={"retries": 0})
    made.queue("other")
    made.task(name="one", limit=Limit("one", running=1).by("key"))(work)
    made.task(name="two", limit=Limit("two", running=2).by("key"))(work)
    made.task(name="hourly", limit=Limit("hourly", rate=1, per=3600).by("key"))(work)
    made.task(name="plain")(work)
    return made


app = make_app(namespace=os.environ.get("DIBS_TEST_NAMESPACE", ""))
