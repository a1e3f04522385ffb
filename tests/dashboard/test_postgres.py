"""The dashboard, its metrics and `dibs top` on PostgreSQL."""

from contextlib import closing

import pytest

from dibs import Dibs
from dibs.dashboard.pages import PAGES
from dibs.model.message import now_ms
from dibs.outcome import Dead, Done, RetryIn, Run
from tests.cli.conftest import Shell
from tests.conformance.asking import snapshot
from tests.dashboard.serving import client_of, scrape
from tests.support.waiting import job, receive, until

PASSWORD = "hunter2"


@pytest.fixture
def url(postgres_world):
    return postgres_world.url_for(user=f"app:{PASSWORD}")


@pytest.fixture
def app(url):
    """An app with a job in each state, and a worker."""
    with closing(Dibs(url)) as made:
        names = ("done", "dead", "retried", "running", "ready")
        made.broker.send([job("mail", id=name, task=f"task_{name}", enqueued=now_ms()) for name in names])
        with closing(made.broker.consume(["mail"], limit=4)) as consumer:
            done, dead, retried, running = receive(consumer, 4)
            run = Run(now_ms() - 5, now_ms())
            retry = RetryIn(3600, retried.message, run=run)
            consumer.settle([(done, Done(b"7", run=run)), (dead, Dead("failed", "boom", run=run)), (retried, retry)])
            consumer.show(snapshot("host:1", running))
            until(made.broker.ledger.workers)
            yield made


def answer_of(client, path):
    """Return a page's text. A busy machine may get the answer that the broker is late."""
    answers = []
    until(lambda: answers.append(client.get(path, follow_redirects=True)) or answers[-1].is_success)
    return answers[-1].text


def test_the_pages_and_metrics_show_the_jobs_and_survive_a_restart(app, postgres_world):
    paths = [*(path for path in PAGES if path not in {"/job", "/flow", "/schedule"}), "/job?id=dead", "/find?q=task"]

    with client_of(app) as client:
        pages = {path: answer_of(client, path) for path in paths}
        metrics = scrape(client)
        postgres_world.restart()
        until(lambda: "task_ready" in client.get("/jobs").text)

    assert all(f"task_{name}" in pages["/jobs"] for name in ("done", "dead", "retried", "running", "ready"))
    assert all("boom" in pages[path] for path in ("/", "/dead", "/job?id=dead"))
    assert "host:1" in pages["/workers"]
    assert [metrics[f'queue_{state}{{queue="mail"}}'] for state in ("ready", "delayed", "running", "dead")] == [1] * 4
    assert not any(PASSWORD in page for page in pages.values())


@pytest.mark.usefixtures("app")
def test_top_shows_queues_workers_and_failures(url, tmp_path):
    shown = Shell(tmp_path).ok("top", DIBS_URL=url).out

    assert all(text in shown for text in ("mail", "host:1", "task_running", "boom"))
    assert PASSWORD not in shown
