"""A fork at any point, by Python or from C, leaves a parent and a child that both work."""

import subprocess
import sys

import pytest

from tests.support.workers import ROOT

pytestmark = pytest.mark.sweep

FIRST_CALL = """
import os, signal, threading, dibs
app, is_inside, may_go_on, parent = dibs.Dibs("memory://"), threading.Event(), threading.Event(), os.getpid()
def slow_hint():
    if os.getpid() == parent and threading.current_thread() is not threading.main_thread():
        is_inside.set()
        may_go_on.wait()
    return int
@app.task(name="work")
def work(number: "slow_hint()"): ...
threading.Thread(target=work.enqueue, args=(1,), daemon=True).start()
assert is_inside.wait(60)
if not (child := os.fork()):
    signal.alarm(30)
    work.enqueue(2)
    os._exit(0)
os._exit(bool(os.waitpid(child, 0)[1]))
"""


@pytest.mark.parametrize("kind", ["python", "c"])
def test_parent_and_child_work_at_once_after_any_fork(world, kind, draw):
    command = [sys.executable, "-m", "tests.sweeps.forking", world.url, kind, *draw.arguments]

    ran = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False)

    assert (ran.returncode, ran.stdout) == (0, "")


@pytest.mark.parametrize("kind", ["python", "c"])
def test_only_the_parent_saves_after_a_fork_inside_a_save(kind, draw):
    command = [sys.executable, "-m", "tests.sweeps.saving", kind, *draw.arguments]

    ran = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False)

    assert (ran.returncode, ran.stdout) == (0, "")


def test_a_child_checks_arguments_although_a_thread_was_reading_annotations():
    ran = subprocess.run([sys.executable, "-c", FIRST_CALL], capture_output=True, text=True, check=False)

    assert ran.returncode == 0, ran.stderr
