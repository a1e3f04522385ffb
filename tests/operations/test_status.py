"""`dibs status`, `dibs top`, the dashboard and the doctor show the same queues and workers."""

from collections import Counter
from contextlib import closing

import pytest

from dibs import Dibs
from dibs.cli import status as status_command
from dibs.dashboard.source import DataSource
from dibs.errors import BrokerBusy, BrokerUnavailable, LedgerUnavailable
from dibs.model.message import new_id, now_ms
from dibs.operations.reports.status import gather_app_status
from dibs.tools.doctor.snapshot import gather
from dibs.tools.top.snapshot import take_snapshot
from dibs.version import VERSION
from tests.support.waiting import until
from tests.support.workers import Worker

TASKS = """\
import time
from pathlib import Path

from dibs import Dibs

app = Dibs({url!r}, namespace={namespace!r})


@app.task(queue="mail", name="send")
def send():
    while not Path("go-on").exists():
        time.sleep(0.02)
"""


def ask_status(app):
    status = status_command._summarize(app, gather_app_status(app, []), [], set(app.queue_names))
    return {"workers": status["workers"], "ready": status["ready"], "running": status["running"]}


def ask_top(app):
    seen = take_snapshot(app, {}, now_ms)
    (queue,) = seen.queues
    return describe(queue, seen.workers if seen.has_workers else None) | {"running": queue.running}


def ask_dashboard(app):
    seen = DataSource(app, hides_arguments=False).status()
    (queue,) = seen.queues
    return describe(queue, seen.known_workers) | {"running": seen.running(queue)}


def ask_doctor(app):
    seen = gather(app.broker, app.declared(), tasks=None, version=VERSION)
    (queue,) = seen.queues
    return describe(queue, seen.workers if seen.diagnostics.has_workers else None)


def describe(queue, workers):
    return {"workers": None if workers is None else len(workers), "ready": queue.ready, "consumers": queue.consumers}


TOOLS = [ask_status, ask_top, ask_dashboard, ask_doctor]


def answers(app):
    """Return the set of all tools' answers to each question."""
    found = {}
    for ask in TOOLS:
        for question, answer in ask(app).items():
            found.setdefault(question, set()).add(answer)
    return found


def fail_with(error):
    def fail(*arguments, **options):
        raise error

    return fail


@pytest.fixture
def app(shared_world):
    """An app with one ready job."""
    namespace = getattr(shared_world, "namespace", f"t{new_id()[-12:]}")
    with closing(Dibs(shared_world.url, namespace=namespace)) as app:
        app.task(queue="mail", name="send")(fail_with(AssertionError())).enqueue()
        until(lambda: [queue.ready for queue in app.control.queues()] == [1])
        yield app


def test_the_tools_agree_about_a_busy_worker(app, tmp_path):
    (tmp_path / "tasks.py").write_text(TASKS.format(url=app.url, namespace=app.namespace))

    with Worker("tasks:app", "-p", "1", directory=tmp_path / "logs", env={}, cwd=tmp_path):
        until(lambda: any(each.running for worker in app.control.workers() for each in worker.executors))
        until(lambda: [queue.ready for queue in app.control.queues()] == [0])
        found = answers(app)
        (tmp_path / "go-on").touch()

    assert found == {"workers": {1}, "ready": {0}, "running": {1}, "consumers": {1}}


@pytest.mark.parametrize("error", [BrokerBusy("alarm"), LedgerUnavailable("no ledger")], ids=str)
def test_the_tools_count_the_queues_if_the_workers_are_unknown(app, monkeypatch, error):
    monkeypatch.setattr(app.broker.ledger, "workers", fail_with(error))
    running = 0 if app.broker.capabilities.counts_held else None

    assert answers(app) == {"workers": {None}, "ready": {1}, "running": {running}, "consumers": {0}}


@pytest.mark.parametrize("ask", [ask_status, ask_top, ask_dashboard])
def test_a_tool_asks_once_for_the_workers_and_once_for_the_queues(app, monkeypatch, ask):
    calls = Counter()
    for owner, name in ((app.broker, "queues"), (app.broker.ledger, "workers")):

        def counted(*arguments, name=name, real=getattr(owner, name)):  # noqa: B008
            calls[name] += 1
            return real(*arguments)

        monkeypatch.setattr(owner, name, counted)

    ask(app)

    assert calls == {"queues": 1, "workers": 1}


def test_a_ledger_that_fails_after_the_workers_answered_counts_as_missing(app):
    status = gather_app_status(app, read_ledger=fail_with(LedgerUnavailable("no index")))

    assert (status.no_ledger, status.known_workers) == ("no index", [])
    assert [queue.ready for queue in status.queues] == [1]


def test_another_error_is_raised(app, monkeypatch):
    monkeypatch.setattr(app.broker.ledger, "workers", fail_with(BrokerUnavailable("down")))

    with pytest.raises(BrokerUnavailable):
        gather_app_status(app)
