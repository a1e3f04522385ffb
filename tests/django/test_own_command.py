"""A worker that a project's own management command starts."""

import os
import re
import signal
import time

import pytest

from dibs.system.processes import is_running
from tests.docs.reader import DOCS, blocks
from tests.support.waiting import TIMEOUT, until

COMMAND = "shop/management/commands/work.py"
CALLING = """
import signal

from django.core.management import BaseCommand, call_command

from shop.tasks import wait

class Command(BaseCommand):
    def handle(self, **options):
        signal.signal(signal.SIGINT, signal.default_int_handler)
        signal.signal(signal.SIGHUP, signal.SIG_DFL)  # the tests may run under nohup
        wait.enqueue()
        call_command("dibs", "worker", "-p", "1", "--grace", "600")
        print("the command went on")
"""
WAIT = """
import pathlib, time

@app.task
def wait():
    print("job began")
    while not pathlib.Path("go").exists():
        time.sleep(0.01)
    time.sleep(1)  # outlasts the stop request that the parent passes on
    print("job ended")
"""


def start(project, code):
    (project.directory / COMMAND).parent.mkdir(parents=True)
    project.append(COMMAND, code)
    command = project.start(project.directory / "manage.py", "work", start_new_session=True)
    project.wait_for("worker ready")
    return command, int(re.search(r"worker ready worker=\S*:(\d+)", project.log)[1])


@pytest.fixture
def busy(project):
    project.append("shop/tasks.py", WAIT)
    command, worker = start(project, CALLING)
    project.wait_for("job began")
    yield command, worker
    if is_running(worker):
        os.kill(worker, signal.SIGKILL)


@pytest.mark.parametrize(
    ("send", "number"), [(os.kill, signal.SIGTERM), (os.killpg, signal.SIGINT), (os.kill, signal.SIGKILL)]
)
def test_the_worker_of_call_command_finishes_its_job_and_ends_with_its_parent(project, busy, send, number):
    command, worker = busy

    send(command.pid, number)
    project.wait_for("stopping")
    assert number == signal.SIGKILL or command.poll() is None
    (project.elsewhere / "go").touch()

    until(lambda: not is_running(worker))
    assert command.wait(TIMEOUT) == -number
    assert "job ended" in project.log
    assert "the command went on" not in project.log


@pytest.mark.parametrize(("second", "after"), [(signal.SIGTERM, 1), (signal.SIGINT, 0)])
def test_a_second_signal_to_the_parent_ends_the_grace_period(project, busy, second, after):
    command, worker = busy
    command.terminate()
    project.wait_for("stopping")

    time.sleep(after)
    command.send_signal(second)

    assert command.wait(TIMEOUT) == -signal.SIGTERM
    assert not is_running(worker)


def test_the_command_of_the_manual_becomes_the_worker(project):
    (code,) = [block.code for block in blocks((DOCS / "reference/django.md").read_text()) if COMMAND in block.code]
    project.append("shop/tasks.py", "@app.task\ndef warm_cache():\n    print('cache is warm')")

    command, worker = start(project, code)
    project.wait_for("cache is warm")
    command.terminate()

    assert (worker, command.wait(TIMEOUT)) == (command.pid, 0)
