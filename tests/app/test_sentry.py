"""The events of an instrumented app, as the real SDK gives them to its transport."""

import json
from contextlib import nullcontext
from dataclasses import dataclass

import pytest
import sentry_sdk

from dibs import Backoff, Checkpoint, Dibs, Snooze
from dibs.sentry import instrument
from dibs.testing import Sandbox
from tests.support.handovers import HANDLINGS, save_once
from tests.support.recording_sentry import init
from tests.support.waiting import job

pytestmark = pytest.mark.sentry


@pytest.fixture
def events():
    recorded = []
    init(recorded.append)
    yield recorded
    sentry_sdk.get_client().close()
    sentry_sdk.Scope.get_global_scope().set_client(None)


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


def traces_of(events):
    return [event["contexts"]["trace"]["trace_id"] for event in events]


@pytest.mark.parametrize("function", [charge, acharge])
@pytest.mark.parametrize("holder", [sentry_sdk.Scope.get_isolation_scope, sentry_sdk.Scope.get_current_scope])
def test_each_run_has_its_own_trace_and_the_caller_keeps_its_trace(app, events, function, holder):
    app.around(lambda job: nullcontext(sentry_sdk.capture_message("started")))
    task = app.task(name="charge", retries=0)(function)
    for order in "78":
        task.enqueue(order)

    with sentry_sdk.isolation_scope():
        holder().set_new_propagation_context()
        sentry_sdk.capture_message("before")
        app.drain()
        sentry_sdk.capture_message("after")

    traces = traces_of(events)
    assert [traces.index(each) for each in traces] == [0, 1, 1, 3, 3, 0]


def test_a_task_can_continue_the_trace_of_its_caller(app, events):
    @app.task(name="charge", retries=0)
    def continue_and_charge(parent):
        sentry_sdk.continue_trace({"sentry-trace": parent})
        sentry_sdk.capture_message("started")
        charge("7")

    continue_and_charge.enqueue(f"{'a' * 32}-{'b' * 16}")

    app.drain()

    assert traces_of(events) == ["a" * 32] * 2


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


@pytest.fixture
def check_ins(events, monkeypatch):
    """The statuses with which runs end their check-ins."""
    statuses, transport = [], sentry_sdk.get_client().transport
    capture = transport.capture_envelope

    def note(envelope):
        sent = [item.payload.json["status"] for item in envelope.items if item.type == "check_in"]
        statuses.extend(status for status in sent if status != "in_progress")
        capture(envelope)

    monkeypatch.setattr(transport, "capture_envelope", note)
    return statuses


@pytest.mark.parametrize("handling", HANDLINGS)
def test_an_interruption_at_a_checkpoint_is_no_event_and_fails_no_check_in(app, events, check_ins, handling):
    with Sandbox(interrupts=True) as sandbox:
        app.task(name="save", retries=0)(sentry_sdk.monitor("nightly")(save_once)).enqueue(handling)
        sandbox.drain()

    assert (events, check_ins) == ([], ["ok", "ok"])


@pytest.mark.parametrize(
    ("error", "is_failure"),
    [
        (Snooze(60), False),
        (BaseExceptionGroup("all", [Snooze(60)]), False),
        (BaseExceptionGroup("mixed", [Snooze(60), ValueError()]), True),
        (ValueError(), True),
    ],
)
def test_a_snooze_is_no_event_and_fails_no_check_in(app, events, check_ins, error, is_failure):
    @app.task(name="wait", retries=0)
    @sentry_sdk.monitor("nightly")
    async def wait():
        raise error

    wait.enqueue()
    app.drain()

    assert (len(events), check_ins) == ((1, ["error"]) if is_failure else (0, ["ok"]))


def test_a_task_that_captures_everything_sends_no_interruption_or_snooze(app, events):
    @app.task(name="capture")
    def capture(*, last: Checkpoint[int] = Checkpoint(0)):
        try:
            last.save(1)
            raise BaseExceptionGroup("all", [Snooze(60)])
        except BaseException:
            sentry_sdk.capture_exception()
            raise

    with Sandbox(interrupts=True) as sandbox:
        capture.enqueue()

        assert len(sandbox.drain()) == 2
    assert events == []


def test_a_needed_result_that_is_not_kept_is_an_event(app, events):
    call = app.task(name="large", max_result_bytes=20)(lambda: "x" * 20).prepare()
    app.task(name="echo")(lambda text: text).enqueue(call.output)

    app.drain()

    assert ["max_result_bytes" in event["exception"]["values"][0]["value"] for event in events] == [True]
