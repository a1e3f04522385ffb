"""Checkpoints and snoozes of Django's `@task`."""

import asyncio
import contextlib
import datetime as dt
import functools
import logging

import pytest
from django.tasks import task
from django.tasks.exceptions import InvalidTask
from django.test import override_settings

from dibs import Checkpoint, JobInterrupted, Snooze, current_job
from dibs.django import task_options
from dibs.testing import Sandbox
from tests.support.waiting import TIMEOUT

FIRST = dt.date(2030, 1, 1)


def with_client(function):
    return functools.wraps(function)(lambda *args, **kwargs: function("client", *args, **kwargs))


def walk(days, day):
    """Return the day of the month at which this run began."""
    start = day.value.day
    while day.value.day < days:
        day.save(day.value + dt.timedelta(days=1))
    return start


def plain(days, *, day: Checkpoint[dt.date] = Checkpoint(FIRST), **_):
    return walk(days, day)


async def coroutine(days, *, day: Checkpoint[dt.date] = Checkpoint(FIRST)):
    return walk(days, day)


@with_client
def decorated(client, days, *, day: "Checkpoint[dt.date]" = Checkpoint(FIRST)):
    return walk(days, day)


@task_options(unique="days")
def with_context(context, days, *, day: Checkpoint[dt.date] = Checkpoint(FIRST)):
    assert (context.attempt, context.task_result.kwargs, context.task_result.errors) == (1, {"days": days}, [])
    return walk(days, day)


def catching(days, *, day: Checkpoint[dt.date] = Checkpoint(FIRST)):
    with contextlib.suppress(JobInterrupted):
        return walk(days, day)


def snoozing(context, *, step: Checkpoint[int] = Checkpoint(0)):
    step.save(1)
    if current_job().snoozes < 2:
        raise Snooze(60)
    return context.attempt


async def snoozing_in_group(context):
    if current_job().snoozes < 2:
        raise BaseExceptionGroup("both", [Snooze(60), Snooze(1)])
    return context.attempt


def positional(last=Checkpoint(0)):
    pass


def undefined(*, last: "Checkpoint[Missing]" = Checkpoint(0)):  # noqa: F821
    pass


FUNCTIONS = [plain, coroutine, decorated, with_context, catching]


def declare(function):
    return task(takes_context=function in {with_context, snoozing, snoozing_in_group})(function)


@pytest.fixture
def sandbox(configure, caplog):
    configure()
    with Sandbox(interrupts=True, failures="raise") as opened:
        yield opened
    assert [record for record in caplog.get_records("call") if record.levelno >= logging.WARNING] == []


@pytest.mark.parametrize("function", FUNCTIONS)
def test_a_task_resumes_with_its_type_and_finishes_once(sandbox, finished, function):
    result = declare(function).enqueue(days=4)

    assert len(sandbox.drain()) == 4

    result.refresh()
    assert (result.return_value, result.kwargs, result.errors, result.attempts) == (4, {"days": 4}, [], 1)
    assert finished == [("SUCCESSFUL", None)]


def test_a_run_that_is_stopped_because_it_is_lost_does_not_finish_its_task(configure, finished, monkeypatch):
    configure()
    monkeypatch.setattr("dibs.execution.run.Unwatched.is_stopped", True)

    with Sandbox() as sandbox:
        declare(plain).enqueue(days=1)
        assert len(sandbox.drain()) == 1

    assert finished == []


@pytest.mark.parametrize("function", [snoozing, snoozing_in_group])
def test_a_snoozed_task_is_ready_and_has_no_error(sandbox, finished, function):
    result = declare(function).enqueue()

    sandbox.advance(60)
    result.refresh()
    assert (result.status, result.errors, finished) == ("READY", [], [])

    sandbox.advance(60)
    result.refresh()
    assert (result.return_value, result.errors, finished) == (1, [], [("SUCCESSFUL", None)])


@pytest.mark.parametrize("function", [plain, decorated])
def test_enqueue_takes_no_argument_for_a_checkpoint(sandbox, function):
    with pytest.raises(TypeError, match="is a checkpoint"):
        declare(function).enqueue(4, day="2030-01-02")


@pytest.mark.parametrize(("function", "text"), [(positional, "keyword-only"), (undefined, "'Missing' is not")])
def test_an_unusable_checkpoint_is_refused_at_once(configure, function, text):
    configure()

    with pytest.raises(InvalidTask, match=text):
        declare(function)


@pytest.mark.parametrize("function", [plain, coroutine, decorated])
def test_each_direct_call_has_its_own_checkpoint(configure, function):
    configure()
    declared = declare(function)

    assert [declared.call(4), declared.call(4), asyncio.run(declared.acall(4))] == [1, 1, 1]
    assert declared.call(4, day=Checkpoint(FIRST.replace(day=3))) == 3


@pytest.mark.parametrize("function", FUNCTIONS)
def test_each_job_of_the_immediate_backend_has_its_own_checkpoint(function):
    with override_settings(TASKS={"default": {"BACKEND": "django.tasks.backends.immediate.ImmediateBackend"}}):
        declared = declare(function)

        assert [declared.enqueue(days=4).return_value for _ in range(2)] == [1, 1]


LONG_TASK = """
from dibs import Checkpoint, Snooze, current_job

@task(takes_context=True)
def long(context, *, last: Checkpoint[int] = Checkpoint(0)):
    if not current_job().snoozes:
        raise Snooze(0)
    if last.value:
        return context.attempt, Order.objects.count() - last.value
    while True:
        last.save(Order.objects.create().pk)
        print("saved", flush=True)
        time.sleep(0.02)
"""


def test_a_stopped_worker_interrupts_without_a_signal_or_a_mail(project):
    project.configure("ADMINS = ['admin@example.com']")
    project.configure("EMAIL_BACKEND = 'django.core.mail.backends.console.EmailBackend'")
    project.append("billing/tasks.py", LONG_TASK)
    project.manage("migrate", "--run-syncdb")
    job_id = project.shell("from billing.tasks import long; print(long.enqueue().id)")
    read = f"from billing.tasks import long; result = long.get_result('{job_id}'); print(result.status, result.errors"
    worker = project.worker()
    project.wait_for("saved")

    worker.terminate()

    assert worker.wait(TIMEOUT) == 0
    assert [word for word in ("finished long", "Subject:", "ERROR", "Traceback") if word in project.log] == []
    assert project.shell(f"{read})") == "READY []"
    assert "finished long SUCCESSFUL []" in project.manage("dibs", "worker", "--burst", "-p", "1")
    assert project.shell(f"{read}, result.return_value)") == "SUCCESSFUL [] [1, 0]"
