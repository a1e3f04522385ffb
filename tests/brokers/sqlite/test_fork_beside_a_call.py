"""A fork waits for another thread that imports dibs, opens the file, or enqueues in its own transaction."""

import subprocess
import sys

import pytest

from tests.support.waiting import TIMEOUT
from tests.support.workers import ROOT

SCRIPT = """
import os, signal, sys, threading, time
import dibs
from dibs.system import fork_guard

app, is_importing = dibs.Dibs(sys.argv[1]), threading.Event()
fork_guard._POLL = 1.2  # lets the other thread go on from the import to opening the file

def slow_down(event, arguments):
    if event == "import" and arguments[0] == "dibs.brokers.sqlite.storage.store":
        is_importing.set()
        time.sleep(0.5)
    elif event == "sqlite3.connect" and threading.current_thread() is not threading.main_thread():
        time.sleep(1)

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

BESIDE = """
import ctypes, os, sqlite3, sys, threading
# Runs after dibs has waited for the program's write lock. dibs cannot see the mutexes that SQLite then still holds.
is_committing = threading.Event()
os.register_at_fork(before=lambda: is_committing.is_set() and thread.join())
import dibs
from dibs.brokers.sqlite import caller_transaction
from dibs.brokers.sqlite.storage import forking, space, store

url, step, kind = sys.argv[1:]
app = dibs.Dibs(url, handover_timeout=2 if (step, kind) == ("commit", "c") else 30)  # only that child must time out
is_inside, may_go_on = threading.Event(), threading.Event()
work = app.task(name="work")(lambda: None)
forking._TIMEOUT = forking._SOME_TIMEOUT = 30.0  # the machine may be busy

def stop():
    if not is_inside.is_set():
        is_inside.set()
        may_go_on.wait(0.3 if kind == "python" else None)

def stop_after(owner, name):
    call = getattr(owner, name)
    setattr(owner, name, lambda *args, **options: (call(*args, **options), stop())[0])

def enqueue_in():
    connection = sqlite3.connect(app.broker.location)
    app.enqueue_in(connection, [work.prepare()])
    stop()
    is_committing.set()
    connection.commit()

job = work.enqueue()
if step == "opening":
    app.close()
    stop_after(store, "has_tables")
elif step == "measuring":
    app.close()
    stop_after(space, "_read_pages")
elif step == "enqueue_in":
    stop_after(caller_transaction, "store_in")
elif step == "begin":
    stop_after(store, "begin")
targets = {"opening": work.enqueue, "measuring": work.enqueue, "begin": job.cancel}
thread = threading.Thread(target=targets.get(step, enqueue_in))
thread.start()
is_inside.wait()
if kind == "c":
    from tests.sweeps.forking import fork_in_c as fork
else:
    fork = os.fork
if not fork():
    try:
        work.enqueue()
        print("stored", flush=True)
    except dibs.DibsError as error:
        print(type(error).__name__, error, flush=True)
    os._exit(0)
may_go_on.set()
thread.join()
os.wait()
"""


def run(script, directory, *arguments):
    command = [sys.executable, "-c", script, f"sqlite:///{directory}/dibs.db", *arguments]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=TIMEOUT, check=True).stdout


def test_a_child_that_is_forked_during_the_first_call_can_enqueue(tmp_path):
    assert run(SCRIPT, tmp_path) == "0\n"


@pytest.mark.parametrize("step", ["opening", "begin", "enqueue_in", "commit"])
def test_pythons_fork_waits_for_the_other_thread(tmp_path, step):
    assert run(BESIDE, tmp_path, step, "python") == "stored\n"


@pytest.mark.parametrize("step", ["opening", "measuring", "begin", "enqueue_in"])
def test_the_child_of_a_fork_from_c_is_refused_at_once(tmp_path, step):
    assert run(BESIDE, tmp_path, step, "c").startswith("StoreUnusable This process was forked during a transaction")


def test_a_child_that_has_inherited_the_programs_own_lock_names_the_fork(tmp_path):
    said = run(BESIDE, tmp_path, "commit", "c")

    assert said.startswith("BrokerBusy")
    assert "forked" in said
