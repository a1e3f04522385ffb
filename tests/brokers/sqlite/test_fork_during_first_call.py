"""A fork waits for the imports of another thread's first call."""

import subprocess
import sys

from tests.support.waiting import TIMEOUT

SCRIPT = """
import os, signal, sys, threading, time
import dibs

app, is_importing = dibs.Dibs(sys.argv[1]), threading.Event()

def slow_down(event, arguments):
    if event == "import" and arguments[0] == "dibs.brokers.sqlite.store":
        is_importing.set()
        time.sleep(0.5)

app.queue("a")
sys.addaudithook(slow_down)
threading.Thread(target=app.send, args=["a", "parent"]).start()
is_importing.wait()
if not os.fork():
    signal.alarm(20)
    app.send("a", "child")
    os._exit(0)
print(os.waitstatus_to_exitcode(os.wait()[1]))
"""


def test_a_child_that_is_forked_during_the_first_call_can_enqueue(tmp_path):
    command = [sys.executable, "-c", SCRIPT, f"sqlite:///{tmp_path}/dibs.db"]

    assert subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=True).stdout == "0\n"
