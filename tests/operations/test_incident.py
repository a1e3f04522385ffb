"""Each bulk action beside a real worker that fails, snoozes or buries its way through a backlog."""

import re
from collections import Counter
from contextlib import closing

import pytest

from dibs import Dibs
from dibs.ledger.job_info import JobSelection
from tests.cli.conftest import Shell
from tests.dashboard.serving import client_of
from tests.support.dashboard_forms import submit
from tests.support.waiting import until
from tests.support.workers import Worker

JOBS = 3000
SHOP = """\
import os, time
from dibs import Bury, Dibs, Retry, Snooze

app = Dibs(namespace=os.environ["SPACE"])


@app.task(name="notify", retries=1000)
def notify(customer: int, how: str) -> None:
    time.sleep(0.005)
    raise {"fail": Retry(delay=3600), "snooze": Snooze(0.2), "bury": Bury("down")}[how]
"""


class Incident:
    def __init__(self, app, shell):
        self.app, self.shell = app, shell
        self.notify = app.task(name="notify")(lambda customer, how: None)

    def enqueue(self, *hows):
        calls = [self.notify.prepare(7, hows[number % len(hows)]) for number in range(JOBS)]
        return {job.id for job in self.app.enqueue_many(calls)}

    def worker(self):
        directory = self.shell.directory
        return Worker(
            "shop:app", "-p", "1", "-c", "4", directory=directory / "log", env=self.shell.env, cwd=directory
        )

    def count(self, status):
        return self.app.broker.ledger.count(JobSelection()).numbers[status]

    def left(self):
        """Return the jobs that will run again. RabbitMQ lists a delayed job until a worker has it."""
        jobs = self.app.jobs(status=["ready", "delayed", "running"], limit=2 * JOBS, timeout=None).jobs
        return {job.id for job in jobs} - self.app.broker.ledger.awaiting_cancel(jobs)


@pytest.fixture
def incident(shared_world, tmp_path):
    namespace = getattr(shared_world, "namespace", "")
    (folder := tmp_path / "shop").mkdir()
    (folder / "shop.py").write_text(SHOP)
    shell = Shell(folder)
    shell.env |= {"DIBS_URL": shared_world.url, "DIBS_APP": "shop:app", "SPACE": namespace}
    with closing(Dibs(shared_world.url, namespace=namespace)) as app:
        yield Incident(app, shell)


def on_page(incident, path, do, until_click=lambda: True, **more):
    """Return the number in the question, and the answer's text."""
    with client_of(incident.app) as client:
        question = submit(client, client.get(path), do=do)
        until(until_click)
        answer = submit(client, question, sure=1, **more)
    assert answer.status_code == 200, answer.text
    return int(re.search(r"<h1><bdi>\w+ ([\d,]+)", question.text)[1].replace(",", "")), answer.text


CANCELS = {
    "command": lambda incident: incident.shell.ok("cancel", "--task", "notify", "--yes"),
    "argument": lambda incident: incident.shell.ok("cancel", "customer=7", "--yes"),
    "control": lambda incident: incident.app.control.cancel(task="notify"),
    "page": lambda incident: on_page(incident, "/jobs?task=notify", "cancel-all matching"),
}


@pytest.mark.parametrize("way", CANCELS)
def test_a_cancel_leaves_no_job(incident, way):
    incident.enqueue("fail", "snooze")

    with incident.worker():
        until(lambda: incident.count("delayed") > 20)
        CANCELS[way](incident)

        until(lambda: not incident.left())


def test_a_purge_of_all_leaves_only_the_jobs_that_were_running(incident):
    incident.enqueue("fail")

    with incident.worker() as worker:
        until(lambda: incident.count("delayed") > 20)
        incident.shell.ok("purge", "default", "--state", "all", "--yes")
        until(lambda: incident.count("running") == incident.count("ready") == 0)

        assert len(incident.left()) <= 100, worker.log  # a worker holds no more


def test_a_confirmation_for_a_state_takes_the_counted_jobs(incident):
    incident.enqueue("fail")

    with incident.worker():
        until(lambda: incident.count("delayed") > 20)
        before = incident.count("delayed")
        is_later = lambda: incident.count("delayed") > before + 200 or not incident.count("ready")  # noqa: E731
        counted, _ = on_page(incident, "/jobs?status=delayed", "cancel-all matching", is_later)

        until(lambda: len(incident.left()) == JOBS - counted)


@pytest.mark.parametrize("shared_world", ["sqlite", "postgres"], indirect=True)
def test_a_retry_starts_each_job_once(incident):
    incident.enqueue("fail")

    with incident.worker():
        until(lambda: incident.count("delayed") > 600)
        retried = incident.app.control.retry(all=True)
        until(lambda: incident.count("delayed") == JOBS, within=120)

    attempts = Counter(job.attempt for job in incident.app.jobs(limit=JOBS, timeout=None).jobs)
    assert retried > 600
    assert attempts == Counter({3: retried, 2: JOBS - retried})


@pytest.mark.parametrize(("do", "verb"), [("drop-all", "dropped"), ("replay-all", "replayed")])
def test_a_confirmation_takes_the_counted_dead_letters(incident, do, verb):
    incident.enqueue("bury")

    with incident.worker():
        until(lambda: incident.count("dead") > 20)
        counted, answer = on_page(incident, "/dead?queue=default", do)

    assert f"{counted} {verb}" in answer
