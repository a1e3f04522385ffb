"""The first mistakes with the command line name their fix, and that fix works."""

import re
import signal

import pytest

from tests.support.waiting import until
from tests.support.workers import Worker

APP = "from dibs import Dibs\napp = Dibs()\n@app.task\ndef add(): ...\n"
STUCK = """
import time
from dibs import Dibs
app = Dibs({url!r}, namespace={namespace!r})

@app.task
def loop():
    print("looping", flush=True)
    while True:
        time.sleep(0.05)
"""


def write(shell, name, text=APP):
    (shell.directory / name).parent.mkdir(exist_ok=True)
    (shell.directory / name).write_text(text)


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("-A shop.tasks worker -l info", "dibs worker shop.tasks"),
        ("-Ashop worker", "dibs worker shop"),
        ("--app=shop:app worker", "dibs worker shop:app"),
        ("--app shop status", "dibs status --app shop"),
        ("-A shop beat", "every worker runs them. Write: dibs worker shop"),
        ("-b amqp://me:s3cr3t@host -A shop worker", "dibs worker shop --url 'amqp://me:***@host'"),
        ("-A shop inspect active", "List the commands with: dibs --help"),
        ("status -A shop", "Name the app with --app module:app."),
    ],
)
def test_celerys_order_of_words_is_corrected(shell, typed, meant):
    ran = shell.dibs(*typed.split())

    assert ran.code == 2
    assert ran.err.endswith(f"{meant}\n")


@pytest.mark.parametrize(
    ("files", "app", "hidden"),
    [
        (["queue.py"], "queue:app", "queue.py"),
        (["time.py"], "time", "time.py"),
        (["queue/__init__.py"], "queue:app", "queue"),
        (["queue/jobs.py"], "queue.jobs:app", "queue"),
        (["json/__init__.py", "json/jobs.py"], "json/jobs.py", "json"),
        (["jobs.py", "jobs/__init__.py"], "jobs:app", "jobs.py"),
    ],
)
def test_a_hidden_module_must_be_renamed(shell, files, app, hidden):
    for name in files:
        write(shell, name, "" if name == "jobs/__init__.py" else APP)

    said = shell.refused("queues", "--app", app)

    assert said.startswith(f"dibs: {shell.directory / hidden} can't be imported: there is another module")
    assert "Rename the f" in said


def test_a_hidden_module_that_the_app_imports_must_be_renamed(shell):
    write(shell, "queue.py")
    write(shell, "jobs.py", "from queue import app")

    assert shell.dibs("queues", "--app", "jobs").err.endswith("Rename the file.\n")


def test_the_suggested_worker_for_a_hidden_module_comes_with_the_fix(shell):
    write(shell, "sched.py")

    said = shell.paste("unset DIBS_URL; python -c 'import sched; sched.add.enqueue()' 2>&1")

    assert re.search("module 'sched'.* rename yours.*: dibs worker sched:app$", said)


@pytest.mark.parametrize("way", ["cancel", "Ctrl-C"])
def test_a_reload_says_how_to_end_its_wait_for_a_stuck_job(shell, shared_world, way):
    write(shell, "stuck.py", STUCK.format(url=shared_world.url, namespace=getattr(shared_world, "namespace", "")))
    job_id = shell.ok("enqueue", "stuck:app.loop").out.strip()
    place = {"directory": shell.directory / "logs", "env": shell.env, "cwd": shell.directory}

    with Worker("stuck:app", "-p", "1", "--reload", "--grace", "600", **place) as worker:
        until(lambda: "looping" in worker.log)
        write(shell, "saved.py", "")
        until(lambda: re.search("Ctrl-C twice.*\n", worker.log))
        if way == "cancel":
            assert job_id in shell.paste(re.search("restart with: (.*)", worker.log)[1])
            until(lambda: worker.log.count("worker ready") == 2)
        else:
            worker.signal(signal.SIGINT)
            until(lambda: "stopping" in worker.log)
            worker.signal(signal.SIGINT)
            assert worker.wait() == 0
