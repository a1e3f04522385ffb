"""Reading the stack of a thread that ends at that moment."""

import subprocess
import sys
from pathlib import Path

import pytest

#: A collection falls due while the deep stack is read, and its finalizer lets that thread end.
PROGRAM = """
import gc, threading
from types import SimpleNamespace
import anyio
from dibs.{module} import {name} as read
from dibs.worker.executor.runs.run_wrapper import FunctionWatch

def descend(depth):
    if depth:
        return descend(depth - 1)
    arrived.set()
    leave.wait()

class Garbage:
    def __init__(self):
        self.cycle = self

    def __del__(self):
        leave.set()
        thread.join()

class Run:
    frames, greenlet, number = FunctionWatch.frames, None, 1

arrived, leave = threading.Event(), threading.Event()
thread = threading.Thread(target=descend, args=(500,))
thread.start()
arrived.wait()
Run.thread = read.__globals__["_MAIN_THREAD"] = thread.ident
gc.collect()
Garbage()
gc.set_threshold(100)
read({arguments})
gc.collect()
print(gc.isenabled())
"""
READERS = {
    "brokers.sqlite.storage.forking": ("_is_only_thread", ""),
    "embedded.recycling": ("is_replacement", ""),
    "system.fork_guard": ("_must_wait", ""),
    "worker.executor.runs.leftovers": ("_is_in_anyio_thread", "None"),
    "worker.executor.stacks": ("report", "SimpleNamespace(send=id), {Run(): ''}"),
}


@pytest.mark.parametrize("module", READERS)
def test_a_thread_that_ends_while_its_stack_is_read_does_not_crash_the_process(module):
    name, arguments = READERS[module]
    program = PROGRAM.format(module=module, name=name, arguments=arguments)

    ran = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)

    assert (ran.returncode, ran.stdout, ran.stderr) == (0, "True\n", "")


def test_only_one_module_asks_python_for_the_frames_of_other_threads():
    sources = (Path(__file__).parents[1] / "src").rglob("*.py")

    assert [path.name for path in sources if "_current_frames" in path.read_text()] == ["thread_stacks.py"]
