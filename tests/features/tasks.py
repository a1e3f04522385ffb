"""An app with one task per feature. Each start adds a line to a file."""

import os
import time
from pathlib import Path

from dibs import Dibs, Limit, Retry, Snooze, Unique, current_job

#: Seconds that never pass in a test.
NEVER = 4000


def note(text: str, key: str = "") -> int:
    """Record a start, and return how many had this text."""
    path = Path(os.environ["DIBS_TEST_LOG"])
    with path.open("a") as file:
        file.write(f"{text}\n")
    return path.read_text().split().count(text)


def flaky(text: str, failures: int = 0) -> str:
    if note(text) <= failures:
        raise Retry(delay=0.01)
    return text


def snoozing() -> int:
    if note("snoozing") == 1:
        raise Snooze(0.01)
    return current_job().attempt


def endless() -> None:
    current_job().progress(1, 2)
    while True:
        time.sleep(0.05)


def join(texts: list[str]) -> str:
    return "-".join(texts)


def make_app(url, namespace):
    app = Dibs(url, namespace=namespace)
    app.queue("video")
    for function in (note, flaky, snoozing, endless, join):
        app.task(name=function.__name__, retries=1)(function)
    app.task(name="timed", timeout=0.1, retries=0)(endless)
    app.task(name="fair", fair="key")(note)
    app.task(name="unique", unique=Unique(while_running="skip"))(endless)
    app.task(name="debounced", unique=Unique(by="key", debounce=NEVER))(note)
    app.task(name="rated", limit=Limit("rated", rate=1, per=NEVER, burst=2).by("key"))(note)
    app.task(name="ordered", limit=Limit("ordered", ordered=True))(flaky)

    @app.task(name="split")
    def split(text: str) -> list[str]:
        return [app.tasks["flaky"].prepare(letter).output for letter in text]

    return app


app = make_app("memory://", os.environ.get("DIBS_TEST_NAMESPACE", ""))
