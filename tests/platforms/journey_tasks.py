"""The app of `test_journey.py`. Its tasks leave marks in the working directory."""

import os
import socket
import threading
import time
from pathlib import Path

from dibs import Dibs

app = Dibs(namespace="journey")
#: An app that had to be pickled for its executors would fail on this.
app.unpicklable = threading.Lock()
IMPORTED_BY = os.getpid()


def is_first_run(name):
    """Leave a mark, and this process's id beside it."""
    if Path(name).exists():
        return False
    Path(f"{name}.pid").write_text(str(os.getpid()))
    Path(name).touch()  # no rename: Windows refuses to open a file while it is being renamed
    return True


@app.task(name="greet")
def greet(name: str) -> str:
    return f"Hello, {name}!"


@app.task(name="is_fresh")
def is_fresh() -> bool:
    """A forked executor would crash in the system's libraries on macOS."""
    return os.getpid() == IMPORTED_BY


@app.task(name="overrun", timeout=0.5, retries=0)
def overrun(call: str) -> None:
    if call == "sleep":
        time.sleep(600)
    else:
        silent, _peer = socket.socketpair()
        silent.recv(1)


@app.task(name="hold")
def hold(name: str) -> str:
    """The first run lasts until the test releases it."""
    if not is_first_run(name):
        return "second run"
    while not Path(f"{name}.released").exists():
        time.sleep(0.02)
    return "first run"


@app.task(name="crash", retries=2)
def crash() -> str:
    if is_first_run("crashed"):
        os._exit(3)
    return "second run"
