"""The contract of `django.tasks`."""

import asyncio
import datetime as dt
import pickle
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import ContextVar

import pytest
from billing import tasks
from django.db import transaction
from django.tasks import default_task_backend, task
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist, TaskResultMismatch
from django.tasks.signals import task_enqueued, task_finished, task_started
from django.test import override_settings
from django.utils import timezone

import dibs
from dibs.django import DibsBackend, get_app, task_options
from dibs.testing import Sandbox
from tests.support.waiting import until


def finish(result):
    def is_finished():
        get_app(result.backend).drain()
        result.refresh()
        return result.is_finished

    until(is_finished)
    return result


def classes(result):
    return [error.exception_class for error in result.errors]


def test_a_result_is_read_back_field_by_field(app):
    later = tasks.echo.using(priority=7, queue_name="mail", run_after=timezone.now() + dt.timedelta(days=1))

    result = later.enqueue((1, b"a"), extra={2: None})

    assert (result.status, result.args, result.kwargs) == ("READY", [[1, "a"]], {"extra": {"2": None}})
    assert tasks.echo.get_result(result.id) == result == pickle.loads(pickle.dumps(result))
    assert app.drain() == []


def test_annotations_mean_nothing(app):
    result = finish(tasks.echo.enqueue("not a date", extra=2**70))

    assert (result.return_value, result.attempts, result.errors) == (["not a date", 2**70], 1, [])
    assert result.enqueued_at <= result.started_at == result.last_attempted_at <= result.finished_at


@pytest.mark.parametrize("failing", [tasks.decline, tasks.adecline])
def test_a_failure_is_final_by_default(app, finished, failing):
    result = finish(failing.enqueue())

    assert (result.status, result.attempts, classes(result)) == ("FAILED", 1, [tasks.Declined])
    assert result.errors[0].traceback.endswith("Declined: no money\n")
    assert finished == [("FAILED", tasks.Declined)]


def postpone(name):
    raise dibs.Retry(delay=0) from {"key": KeyError(), "timeout": dibs.JobTimeout()}[name]


@pytest.mark.parametrize(("name", "kind"), [("key", KeyError), ("timeout", dibs.JobTimeout)])
def test_the_errors_of_a_result_are_the_causes_of_its_retries(configure, name, kind):
    configure(retries=1)
    seen = []

    def note(sender, task_result, **_):
        seen.append(classes(task_result))

    task_finished.connect(note)
    try:
        result = finish(task(postpone).enqueue(name))
    finally:
        task_finished.disconnect(note)

    assert [classes(result)] == seen == [[kind, kind]]


def test_the_class_of_a_models_error_can_be_imported(configure):
    configure()

    assert classes(finish(tasks.look_up.enqueue())) == [tasks.Order.DoesNotExist]


def test_a_wrong_keyword_names_the_task(configure):
    configure()

    with pytest.raises(TypeError, match=r"billing\.tasks\.echo.*'dya'"):
        tasks.echo.enqueue(dya=1)


def test_a_retry_has_its_context_and_finishes_once(app, finished):
    result = finish(tasks.flaky.enqueue(order=7))

    assert result.return_value == [2, result.id, "RUNNING", {"order": 7}, "billing.tasks.Declined"]
    assert (result.attempts, classes(result), finished) == (2, [tasks.Declined], [("SUCCESSFUL", None)])
    assert [job.id for job in app.jobs(tags={"order": 7}).jobs] == [result.id]


@pytest.mark.parametrize("name", ["index", "retry", "key", "other", "bury", "group"])
def test_task_finished_follows_the_retry_options(configure, finished, name):
    configure()

    result = finish(tasks.throw.enqueue(name))

    assert (result.attempts, len(finished)) == (2 if name in {"index", "retry"} else 1, 1)


def test_task_finished_follows_the_retries_of_a_call(configure, finished):
    app = configure()
    default_task_backend.validate_task(tasks.throw)
    for retries in (0, 3):
        finished.clear()
        app.tasks[tasks.throw.module_path].using(retries=retries).enqueue("index")
        app.drain()

        assert finished == [("FAILED", IndexError)]


def test_discarded_arguments_do_not_look_like_a_call_without_any(configure):
    configure()
    large, empty = (tasks.echo.get_result(finish(tasks.echo.enqueue(*args)).id) for args in (["x" * 20_000], []))

    assert (large.args, large.kwargs, empty.args, empty.kwargs) == (None, None, [], {})


def test_a_return_value_is_never_silently_lost(app):
    wrong, large, huge = (finish(tasks.give.enqueue(name)) for name in ("date", "large", "huge"))

    assert (wrong.status, classes(wrong), large.status) == ("FAILED", [TypeError], "SUCCESSFUL")
    assert len(large.return_value) == 2**21
    assert (huge.status, huge.attempts, "cannot be stored" in huge.errors[0].traceback) == ("FAILED", 1, True)


def test_a_job_that_never_ran_has_an_error(app, finished):
    expired, cancelled = tasks.expire.enqueue(), tasks.echo.enqueue(1)
    app.job(cancelled.id).cancel()
    until(lambda: time.time() > expired.enqueued_at.timestamp() + 0.01)

    assert (classes(finish(expired)), classes(finish(cancelled))) == ([dibs.JobFailed], [dibs.JobCancelled])
    until(lambda: (app.drain(), finished)[1])
    assert (expired.attempts, cancelled.status, finished) == (0, "FAILED", [("FAILED", dibs.JobFailed)])


def test_a_job_that_expires_before_its_retry_finishes_once(configure, finished):
    configure(retries=1, backoff=dibs.Backoff(first=3000, limit=3000), expires=600)
    with Sandbox() as sandbox:
        tasks.decline.enqueue()
        sandbox.drain()
        sandbox.advance(10_000)

    assert finished == [("FAILED", dibs.JobFailed)]


def test_wrong_ids_raise_the_errors_of_django(app):
    for wrong in ("123", "", "\0", "x" * 500, 123, app.task(name="native")(lambda: None).enqueue().id):
        with pytest.raises(TaskResultDoesNotExist):
            default_task_backend.get_result(wrong)
    with pytest.raises(TaskResultMismatch):
        tasks.decline.get_result(tasks.echo.enqueue().id)


@pytest.mark.parametrize("args", [[dt.date.min], [{1}], [float("nan")], ["\ud800"], [1, 2, 3]])
def test_wrong_arguments_are_a_type_error(configure, args):
    configure()

    with pytest.raises(TypeError):
        tasks.echo.enqueue(*args)


@pytest.mark.parametrize("options", [{"queue_name": "a#"}, {"run_after": dt.timedelta(401)}, {"run_after": 5}])
def test_the_limits_of_dibs_are_an_invalid_task(configure, options):
    configure(queues=[])

    with pytest.raises(InvalidTask):
        tasks.echo.using(**options)


def test_the_smallest_priority_counts(configure):
    app = configure()
    for priority in (-100, -1, 0, 1, 100):
        tasks.echo.using(priority=priority).enqueue(priority, 0)

    assert [done.result for done in app.drain()] == [b"[100,0]", b"[1,0]", b"[0,0]", b"[-1,0]", b"[-100,0]"]


def test_naive_times_are_in_the_zone_of_the_project(configure):
    app = configure()
    with override_settings(USE_TZ=False, TIME_ZONE="Asia/Tokyo"):
        before = timezone.now().replace(microsecond=0)
        done, later = finish(tasks.echo.enqueue(1)), tasks.echo.using(run_after=dt.timedelta(hours=1)).enqueue()

        assert before <= done.enqueued_at <= done.finished_at <= timezone.now()
    info = app.job(later.id).info()
    assert round((info.due - info.enqueued) / 3_600_000) == 1


def test_threads_and_coroutines_share_one_broker(configure):
    configure()
    with ThreadPoolExecutor(3) as threads:
        results = [*threads.map(tasks.echo.enqueue, range(3)), asyncio.run(tasks.echo.aenqueue(3))]

    assert [asyncio.run(tasks.echo.aget_result(result.id)) for result in results] == results


def test_a_broken_receiver_does_not_fail_the_job(configure):
    configure()
    seen = []

    def note(sender, task_result, signal):
        seen.append((sender, task_result.status, task_result.args))
        assert signal is task_enqueued

    for signal in (task_enqueued, task_started, task_finished):
        signal.connect(note)
    result = finish(tasks.echo.enqueue(1))
    for signal in (task_enqueued, task_started, task_finished):
        signal.disconnect(note)

    assert seen == [(DibsBackend, status, [1]) for status in ("READY", "RUNNING", "SUCCESSFUL")]
    assert result.status == "SUCCESSFUL"


def test_task_finished_sees_the_failure_of_a_hook(configure, finished):
    @configure().around
    @contextmanager
    def commit(job):
        yield
        raise tasks.Declined

    assert (finish(tasks.echo.enqueue(1)).status, finished) == ("FAILED", [("FAILED", tasks.Declined)])


def test_language_and_time_zone_do_not_reach_the_next_job(configure):
    configure()
    results = [tasks.switch_locale.enqueue(), tasks.switch_locale.enqueue()]

    assert [finish(result).return_value for result in results] == [["en-us", "Asia/Tokyo"]] * 2


def test_a_decorator_may_supply_arguments(configure):
    configure()

    assert finish(tasks.injected.enqueue(1)).return_value == ["client", 1]
    assert finish(tasks.injected_once.enqueue(2)).return_value == ["client", 2]


def nightly(): ...


def test_a_cron_needs_its_zone(configure):
    configure()

    with pytest.raises(InvalidTask, match="TIME_ZONE is 'Asia/Tokyo'"):
        task(task_options(schedule=dibs.Cron("@daily"))(nightly))
    task(task_options(schedule=dibs.Cron("@daily", zone="UTC"))(nightly))


def test_unique_calls_are_merged(configure):
    app = configure(on_commit=True)
    first, second, other = tasks.sync.enqueue(1), tasks.sync.enqueue(customer=1), tasks.sync.enqueue(2)
    with transaction.atomic():
        third = tasks.sync.enqueue(1)

    assert first.id == second.id == third.id != other.id
    assert len(app.drain()) == 2


def test_unique_and_limited_calls_have_their_results(app):
    results = [tasks.sync.enqueue(1), tasks.sync.enqueue(customer=1), tasks.sync.enqueue(2)]

    assert [finish(result).return_value for result in results] == [1, 1, 2]


def test_a_job_waits_for_the_commit_with_the_headers_of_its_call(configure):
    app, tenant = configure(), ContextVar("tenant")
    app.on_enqueue(lambda headers: headers.update(tenant=tenant.get()))
    with transaction.atomic():
        tenant.set("a")
        kept = tasks.echo.enqueue(1)
        tenant.set("b")
        with transaction.atomic():
            dropped = tasks.echo.enqueue(2)
            transaction.set_rollback(True)
        assert (tasks.echo.get_result(kept.id).status, app.drain()) == ("READY", [])

    assert (finish(kept).return_value, app.job(kept.id).info().headers) == ([1, None], {"tenant": "a"})
    with pytest.raises(TaskResultDoesNotExist):
        dropped.refresh()


def test_an_enqueue_that_fails_after_the_commit_is_raised_and_logged(configure, tmp_path, caplog):
    configure(on_commit=True, url=f"sqlite:///{tmp_path}/missing/dibs.db")

    with pytest.raises(dibs.BrokerError), transaction.atomic():
        result = tasks.echo.enqueue(1)

    assert f"had committed job={result.id}" in caplog.text


@pytest.mark.parametrize("name", ["this.s", "billing.gone.work", "billing.tasks.os.getpid", "billing..x", "billing"])
def test_a_name_that_is_not_a_task_of_an_installed_app_fails(configure, finished, name):
    app = configure(unknown_task_limit=0)
    (job,) = app.enqueue_many([dibs.Dibs("memory://").task(name=name)(lambda: None).prepare()])

    result = finish(default_task_backend.get_result(job.id))

    assert "not registered" in result.errors[0].traceback
    assert (finished, "this" in sys.modules) == ([("FAILED", dibs.JobFailed)], False)


@pytest.mark.parametrize(("backend", "status"), [("immediate.Immediate", "SUCCESSFUL"), ("dummy.Dummy", "READY")])
def test_the_decorator_works_with_the_test_backends(backend, status):
    with override_settings(TASKS={"default": {"BACKEND": f"django.tasks.backends.{backend}Backend"}}):
        assert task(tasks.sync.func).enqueue(1).status == status


def test_mistakes_in_the_decorator_are_errors_at_import(configure):
    configure()
    with pytest.raises(TypeError, match="retries"):
        task_options(retrys=1)
    with pytest.raises(dibs.BadOption, match="queue_name"):
        task_options(queue="mail")
    with pytest.raises(dibs.BadTask, match="below @task"):
        task_options(retries=1)(tasks.echo)
    with pytest.raises(InvalidTask, match="not a parameter"):
        task(task_options(tags="missing")(classes))


def test_a_job_leaves_the_connection_of_a_test_run_alone(configure, monkeypatch):
    configure()
    connection = transaction.get_connection()
    connection.ensure_connection()
    monkeypatch.setattr("dibs.django.connections._test_connections", {"default": connection})
    monkeypatch.setattr(type(connection), "ensure_connection", None)  # pytest-django blocks it without `db`

    assert finish(tasks.echo.enqueue(1)).errors == []


def test_the_context_counts_a_run_whose_worker_was_killed(configure, tmp_path):
    app = configure(url=f"sqlite:///{tmp_path}/dibs.db")
    result = tasks.attempt.enqueue()
    code = f"""
import os, dibs
app = dibs.Dibs({app.url!r})
app.task(name="billing.tasks.attempt")(lambda: os._exit(0))
app.drain()
"""
    subprocess.run([sys.executable, "-c", code], check=True)

    assert finish(result).return_value == result.attempts == 2


def test_an_unknown_result_is_not_awaited_in_an_exact_ledger(monkeypatch):
    """Inside `atomic()`, that wait would need a second connection."""
    monkeypatch.delattr("dibs.job.Job.result")

    with pytest.raises(TaskResultDoesNotExist):
        default_task_backend.get_result("unknown")
