"""An exception at any line of a public call harms no other call, and stores no part of a job."""

import contextlib
import functools
import subprocess
import sys
from types import SimpleNamespace

import pytest

from dibs import Dibs
from dibs.brokers.sql.job_table import JobTable
from dibs.worker.executor.runs import checkpoints as saves
from dibs.worker.executor.runs.alarms import Alarms
from dibs.worker.executor.runs.progress import ProgressSender
from dibs.worker.executor.runs.run_wrapper import ExecutorWatch
from tests.support.waiting import TIMEOUT, job, until
from tests.support.workers import ROOT
from tests.sweeps import in_transaction
from tests.sweeps.calls import points_of, run_until, work
from tests.sweeps.interrupting import Interruption
from tests.sweeps.saving import Saves


@pytest.mark.sweep
def test_other_calls_go_on_after_an_interruption_at_any_line(world, draw):
    command = [sys.executable, "-m", "tests.sweeps.interrupting", world.url, *draw.arguments]

    ran = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False)

    assert (ran.returncode, ran.stdout) == (0, "")


@pytest.mark.sweep
@pytest.mark.parametrize("world", ["sqlite", "postgres"], indirect=True)
def test_a_transaction_commits_after_an_interruption_at_any_line(world, draw):
    assert in_transaction.sweep("interruptions", world.url, draw) == (0, "")


def interrupt(place):
    print(place)  # pytest shows it if the test fails
    raise Interruption


class Line:
    """Stands for the socket to the supervisor."""

    def __init__(self):
        self.numbers = []

    def send(self, *frames):
        self.numbers += [frame.number for frame in frames]


def test_other_jobs_report_progress_after_an_interruption_at_any_line_of_a_report():
    alarms, message = Alarms(), job("default")

    def prepare():
        line = Line()
        sender = ProgressSender(line, alarms)
        first, other = (ExecutorWatch(line, sender, number, message) for number in (1, 2))
        return functools.partial(first.progress, 1, 2, ""), other, line

    for point in points_of(prepare):
        call, other, line = prepare()
        with contextlib.suppress(Interruption):
            run_until(call, point, interrupt)

        other.progress(1, 2, "")

        until(lambda line=line: 2 in line.numbers, within=TIMEOUT / 4)
        assert line.numbers.count(2) == 1


@pytest.mark.parametrize("name", Saves.CALLS)
def test_later_saves_are_sent_after_an_interruption_at_any_line_of_a_save(name, monkeypatch):
    monkeypatch.setattr(saves, "_SEND_INTERVAL", 0.02)
    run = Saves()
    prepare = getattr(run, name)

    for point in points_of(prepare):
        with contextlib.suppress(Interruption):
            run_until(prepare()[0], point, interrupt)

        run.save_and_wait(3, 4)


@pytest.mark.parametrize("world", ["memory", "sqlite"], indirect=True)
def test_a_write_that_is_interrupted_with_unread_rows_blocks_no_other_write(world, monkeypatch):
    with contextlib.closing(Dibs(world.url)) as app:
        waiting = app.task(name="work")(work).using(delay=3600).enqueue()
        reschedule = JobTable.reschedule

        def interrupted(table, connection, *arguments):
            """Raise between the statement and the reading of its rows."""

            def execute(*statement):
                return SimpleNamespace(cursor=connection.execute(*statement), fetchall=lambda: interrupt("fetch"))

            reschedule(table, SimpleNamespace(execute=execute), *arguments)

        monkeypatch.setattr(JobTable, "reschedule", interrupted)
        # Another thread can get the connection before the public call has dropped its frames.
        monkeypatch.setattr("dibs.client.guard.release_frames", lambda _: app.broker.pause("default"))

        with pytest.raises(Interruption):
            app.control.retry(waiting.id)

        assert (waiting.status(), app.control.queues()[0].is_paused) == ("delayed", True)
