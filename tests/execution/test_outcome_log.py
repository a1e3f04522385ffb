"""The records of `dibs.outcomes`, and the handlers that get them."""

import logging
import sys

import pytest
from django.utils.log import AdminEmailHandler

from dibs import Backoff, Dibs, Retry
from dibs.model.message import Message


@pytest.fixture
def app():
    return Dibs("memory://")


@pytest.fixture
def fail(app):
    def run(**options):
        app.task(name="work", retries=0, **options)(lambda key: {}[key]).enqueue("hunter2")
        app.drain()

    return run


@pytest.fixture
def attach(monkeypatch):
    return lambda name, *handlers: monkeypatch.setattr(logging.getLogger(name), "handlers", list(handlers))


def test_each_failed_run_and_each_death_has_one_record(app, caplog):
    @app.task(name="work", retries=1, backoff=Backoff(first=60))
    def work(fails):
        if fails:
            raise Retry(delay=0)

    failing, _ = work.enqueue(True), work.enqueue(False)
    app.broker.send([Message(id="unknown", queue="default", task="later", body=b"{}")])
    app.drain()

    assert [(each.name, each.levelname, each.job, each.attempt, each.reason) for each in caplog.records] == [
        ("dibs.outcomes", "WARNING", failing.id, 1, None),
        ("dibs.outcomes", "ERROR", failing.id, 2, "failed"),
    ]
    assert caplog.text.count("Traceback") == 2


def test_a_dead_input_names_its_flow(app, caplog):
    work = app.task(name="work", retries=0)(lambda number: 1 / number)

    last = work.enqueue((first := work.prepare(0)).output)
    app.drain()

    assert [(record.job, record.flow) for record in caplog.records] == [(first.id, last.id)]


def test_a_private_record_has_no_message_and_no_stack(fail, caplog):
    fail(private=True)

    (record,) = caplog.records
    assert record.getMessage().endswith("error=KeyError")
    assert (record.exc_text, "hunter2" in repr(vars(record))) == (None, False)


def test_inherited_consoles_and_alerts_are_skipped(fail, attach, capsys, caplog, monkeypatch):
    repeated = []
    mail = AdminEmailHandler(reporter_class="builtins.object")
    mail.emit = repeated.append
    attach("dibs", logging.StreamHandler(), logging.StreamHandler(sys.stdout), mail)
    monkeypatch.setattr(logging.Logger, "callHandlers", lambda _, record: repeated.append(record))  # as Sentry does

    fail()

    assert (repeated, tuple(capsys.readouterr()), len(caplog.records)) == ([], ("", ""), 1)


def test_its_own_console_gets_the_record_even_if_dictconfig_disabled_it(fail, attach, capsys, monkeypatch):
    attach("dibs.outcomes", logging.StreamHandler())
    monkeypatch.setattr(logging.getLogger("dibs.outcomes"), "disabled", True)

    fail()

    assert capsys.readouterr().err.count("job set aside") == 1


@pytest.mark.parametrize(("name", "value"), [("propagate", False), ("level", 50), ("filters", [lambda _: False])])
def test_the_logger_can_be_silenced(fail, caplog, monkeypatch, name, value):
    monkeypatch.setattr(logging.getLogger("dibs.outcomes"), name, value)

    fail()

    assert caplog.records == []


def test_a_broken_handler_stops_no_other(fail, attach, capsys, caplog):
    attach("dibs.outcomes", logging.Handler())  # its `emit` raises

    fail()

    assert (len(caplog.records), capsys.readouterr().err.count("--- Logging error ---")) == (1, 1)
