"""What a worker shows in a pipe and at a terminal."""

import io
import json
import os
import pty
import select
import signal
import subprocess
import sys
import termios

import pytest

from dibs.worker.executor.runs.streams import escape_unprintable
from tests.support.waiting import until

SOURCE = """
@task
def greet(name):
    logging.getLogger("shop").warning("greeting %s", name)

@task
def fail(text):
    raise ValueError(text)
"""
HOSTILE = "Ann\x1b[35m\x9b\u202e\r\nforged"
#: Takes the terminal as a shell does, and starts a worker in the background.
SHELL = """
import fcntl, subprocess, sys, termios
fcntl.ioctl(2, termios.TIOCSCTTY, 0)
worker = subprocess.Popen([sys.executable, "-m", "dibs", "worker", "jobs", "-p", "1"], process_group=0)
print(worker.pid, flush=True)
worker.wait()
"""


def test_a_failure_has_its_traceback_and_a_command_unless_it_is_private(project):
    project.write(SOURCE)
    project.enqueue("fail", HOSTILE)
    project.enqueue("fail", "hunter2", is_private=True)
    project.enqueue("greet", HOSTILE)

    log = project.burst()

    assert log.count("    raise ValueError(text)\n") == 1
    assert "Details: dibs job job-1 --app jobs:app\n" in log
    assert "Details: dibs job job-2 --app jobs:app\n" in log
    assert r"greeting Ann\x1b[35m\x9b\u202e\r\nforged" in log
    assert log.replace("\n", "").isprintable()
    assert [word for word in ("hunter2", "\nforged", "job done") if word in log] == []


@pytest.mark.parametrize("setup", ["", "logging.getLogger('other').addHandler(logging.StreamHandler())"])
def test_every_line_of_a_json_log_is_json_without_terminal_codes(project, setup):
    project.write(SOURCE + setup)
    project.enqueue("fail", HOSTILE)
    project.enqueue("greet", HOSTILE)

    log = project.burst("--log", "json", "--verbose")

    entries = {entry["message"]: entry for entry in map(json.loads, log.splitlines())}
    assert log.replace("\n", "").isprintable()
    assert entries["greeting Ann\\x1b[35m\\x9b\\u202e\\r\nforged"]["logger"] == "shop"
    assert entries["job done"]["job"] == "job-2"
    assert "raise ValueError(text)" in entries["job set aside"]["exception"]
    assert entries["job set aside"]["command"] == "dibs job job-1 --app jobs:app"


def test_a_character_that_the_output_lacks_does_not_fail_a_print(monkeypatch):
    output = io.TextIOWrapper(io.BytesIO(), "cp1252", write_through=True)
    monkeypatch.setattr(sys, "stdout", output)

    escape_unprintable()
    print("é 日", end="")

    assert output.buffer.getvalue() == b"\xe9 \\u65e5"


def test_a_worker_in_the_background_of_a_terminal_with_tostop_logs_each_job(project):
    project.write(SOURCE)
    project.enqueue("greet", "Ada")
    screen, terminal = pty.openpty()
    modes = termios.tcgetattr(terminal)
    modes[3] |= termios.TOSTOP
    termios.tcsetattr(terminal, termios.TCSANOW, modes)
    shown = bytearray()

    def shows_the_job():
        if select.select([screen], [], [], 0)[0]:
            shown.extend(os.read(screen, 4096))
        return b"job done job=job-1 task=jobs.greet" in shown

    with subprocess.Popen(
        [sys.executable, "-c", SHELL],
        stdout=subprocess.PIPE,
        stderr=terminal,
        cwd=project.folder,
        start_new_session=True,
    ) as shell:
        worker = int(shell.stdout.readline())
        try:
            until(shows_the_job)
        finally:
            os.kill(worker, signal.SIGKILL)
            os.close(screen)
            os.close(terminal)

    assert b"the last executor stays" not in shown
