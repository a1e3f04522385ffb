"""The app of `test_executors.py`."""

import os
import subprocess
import sys
import time
from pathlib import Path

from dibs import Dibs

app = Dibs()
HOARD = []


@app.task(name="spin")
def spin(name: str) -> None:
    Path(name).touch()
    while True:
        time.sleep(0.02)


@app.task(name="wander")
def wander() -> str:
    directory = Path.cwd()
    os.chdir("..")
    return str(directory)


@app.task(name="hoard")
def hoard(megabytes: int) -> int:
    HOARD.append(b"x" * megabytes * 1_000_000)
    return os.getpid()


@app.task(name="leave_process")
def leave_process() -> int:
    HOARD.append(subprocess.Popen([sys._base_executable, "-S", "-c", "import time; time.sleep(600)"]))
    return HOARD[-1].pid
