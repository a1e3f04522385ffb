"""A failure under `app.drain()` is printed once, unless it has another place or a test runs."""

import os
import pty
import subprocess
import sys

import pytest

PROGRAM = """
import logging, unittest
from dibs import Dibs
from dibs.testing import Sandbox
app = Dibs("memory://")
work = app.task(name="work")(lambda: 1 / 0)
def run(*_):
    work.enqueue()
    app.drain()
"""


def at_terminal(code):
    ours, theirs = pty.openpty()
    subprocess.run([sys.executable, "-c", PROGRAM + code], stderr=theirs, check=True)
    os.write(theirs, b"end")
    os.close(theirs)
    with os.fdopen(ours, "rb", buffering=0) as screen:
        shown = b""
        while not shown.endswith(b"end"):
            shown += screen.read(10_000)
    return shown.decode()


@pytest.mark.parametrize(
    ("code", "count"),
    [
        ("run()", 1),
        ("logging.basicConfig(); run()", 1),
        ("logging.getLogger('dibs.outcomes').addHandler(logging.StreamHandler()); run()", 1),
        ("import sys; logging.basicConfig(); sys.stderr = type('Tee', (), {'write': len, 'flush': int})(); run()", 0),
        ("import io, sys; sys.stderr = io.StringIO(); sys.stderr.close(); run()", 0),
        ("logging.basicConfig(filename='/dev/null'); run()", 0),
        ("logging.getLogger('dibs').addHandler(logging.NullHandler()); run()", 0),
        ("logging.disable(); run()", 0),
        ("unittest.FunctionTestCase(run).debug()", 0),
        ("with Sandbox(failures='ignore'): run()", 0),
        ("with Sandbox(failures='ignore') as sandbox: work.enqueue(); sandbox.drain()", 0),
    ],
)
def test_a_terminal_shows_a_failure_at_most_once(code, count):
    shown = at_terminal(code)

    assert (shown.count("job will be tried again"), shown.count("Traceback")) == (count, count)


@pytest.mark.parametrize(("code", "is_shown"), [("run()", True), ("logging.basicConfig(); run()", False)])
def test_a_pipe_gets_a_failure_only_if_logging_is_not_set_up(code, is_shown):
    ran = subprocess.run([sys.executable, "-c", PROGRAM + code], capture_output=True, text=True, check=True)

    assert ("ZeroDivisionError" in ran.stderr, ran.stdout) == (is_shown, "")
