"""A worker names the process that hangs while it starts."""

import re
import subprocess
import sys

import pytest

from dibs.worker.supervisor.executors.slow_starts import SlowStarts

APP = """\
import os, time
from dibs import Dibs

app = Dibs("sqlite:///jobs.db")
app.task(name="nothing")(lambda: None)

def hang():
    os.write(2, b"hanging %d\\n" % os.getpid())
    while not os.path.exists("released"):
        time.sleep(0.01)

"""
#: Shortens the wait. At the end, it prints when the next warning would be due.
WORKER = """\
import sys, time
from dibs.cli.main import main
from dibs.worker.supervisor.executors import slow_starts

starts = slow_starts.SlowStarts()
slow_starts._PATIENCE, slow_starts.SlowStarts = 0.05, lambda: starts
code = main(["worker", "shop:app", "-p", "1", "--burst", *sys.argv[1:]])
print("exit", code, "next warning", starts.timeout(time.monotonic()))
"""


@pytest.mark.parametrize(
    ("code", "options", "role"),
    [
        ("hang()", [], "executor"),
        ("app.on_start(hang)", ["--preload"], "executor"),
        ("os.register_at_fork(before=hang)", ["--preload"], "template"),
    ],
    ids=["import", "on_start", "at-fork"],
)
def test_a_process_that_hangs_while_it_starts_is_named_until_it_goes_on(tmp_path, code, options, role):
    (tmp_path / "shop.py").write_text(APP + code)
    command = [sys.executable, "-c", WORKER, *options]

    with subprocess.Popen(
        command, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as worker:
        try:
            pid = next(line.split()[1] for line in worker.stdout if line.startswith("hanging "))
            warning = next(line for line in worker.stdout if f"pid={pid} waited=" in line)
        finally:
            (tmp_path / "released").touch()
            rest = worker.stdout.read()

    assert re.search(rf"WARNING.* {role} (still starting|has not forked)", warning)
    assert "exit 0 next warning None" in rest


def test_the_warning_is_repeated_when_the_wait_has_doubled(caplog, monkeypatch):
    starts = SlowStarts()
    with monkeypatch.context() as patch:
        patch.setattr("time.monotonic", lambda: 0.0)
        starts.begin("executor", 7)

    for now in range(200):
        starts.warn(now)

    assert [message.partition("pid=7 ")[2] for message in caplog.messages] == [
        f"waited={seconds}s" for seconds in (30, 60, 120)
    ]
    assert starts.timeout(200) == 40
