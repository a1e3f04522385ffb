"""The events of an instrumented app, as the real SDK gives them to its transport."""

import json
from dataclasses import dataclass

import pytest
import sentry_sdk

from dibs import Backoff, Dibs
from dibs.sentry import instrument
from tests.support.recording_sentry import init
from tests.support.waiting import job


@pytest.fixture
def events():
    recorded = []
    init(recorded.append)
    yield recorded
    sentry_sdk.get_client().close()
    sentry_sdk.get_global_scope().set_client(None)


@pytest.fixture
def app():
    made = Dibs("memory://", defaults={"retries": 2, "backoff": Backoff(first=0)})
    instrument(made)
    instrument(made)
    return made


def charge(order):
    sentry_sdk.add_breadcrumb(message=order)
    raise ValueError(order)


async def acharge(order):
    charge(order)


@pytest.mark.parametrize("function", [charge, acharge])
def test_only_the_final_failure_is_an_event(app, events, function):
    failing = app.task(name="charge", tags="order")(function).enqueue("7")

    app.drain()

    (event,) = events
    (error,) = event["exception"]["values"]
    assert event["transaction"] == "charge"
    assert event["tags"] == {
        "order": "7",
        "dibs.job_id": failing.id,
        "dibs.task": "charge",
        "dibs.queue": "default",
        "dibs.attempt": "3",
    }
    assert (error["type"], error["stacktrace"]["frames"][-1]["function"]) == ("ValueError", "charge")
    assert [each["message"] for each in event["breadcrumbs"]["values"]] == ["7"]


def test_a_frozen_exception_keeps_its_class(app, events):
    @dataclass(frozen=True)
    class Declined(Exception):
        pass

    @app.task(name="charge", bury_on=Declined)
    def decline():
        raise Declined

    decline.enqueue()

    assert [getattr(each, "reason", "retry") for each in app.drain()] == ["buried"]
    assert len(events) == 1


def test_a_death_without_a_run_is_reported_despite_a_broken_hook(app, events):
    app.around(lambda job: 1 / 0)
    app.broker.send([job("default", id="1", task="late", expires=1, attempt=2, error="ValueError: before")])

    app.drain()

    assert [(event["tags"]["dibs.job_id"], event["tags"]["dibs.task"]) for event in events] == [("1", "late")]


def test_the_events_of_private_jobs_have_no_values(app, events):
    app.task(name="charge", tags="order", private=True)(charge).enqueue("hunter2")
    secrets = {"headers": {"dibs-tags": {"order": "hunter2"}}, "error": "ValueError: hunter2"}
    app.broker.send([job("default", task="charge", expires=1, is_private=True, **secrets)])

    app.drain()

    assert [event["exception"]["values"][0]["type"] for event in events] == ["Job expired", "ValueError"]
    assert "hunter2" not in json.dumps(events)


def test_the_death_of_an_on_dead_job_is_reported_but_not_that_of_a_report(app, events):
    app.on_dead(name="alert")(lambda dead: pytest.fail("on_dead ran for its own death"))
    for task in ("alert", "dibs.sentry.report"):
        app.broker.send([job("default", id=task, task=task, expires=1, headers={"dibs-on-dead": True})])

    outcomes = app.drain()

    assert [event["tags"]["dibs.task"] for event in events] == ["alert"]
    assert len(outcomes) == 3


@pytest.mark.parametrize("private", [False, True])
def test_an_exception_that_the_task_has_captured_is_not_sent_again(app, events, private):
    @app.task(name="charge", retries=0, private=private)
    def capture():
        error = ValueError()
        sentry_sdk.capture_exception(error)
        raise error

    capture.enqueue()

    app.drain()

    assert [event["tags"]["dibs.task"] for event in events] == ["charge"]
