"""A caller that waits for a result learns when no worker consumes the queue."""

import asyncio
import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from dibs import BrokerUnavailable, Dibs, ResultPending
from dibs.client import unserved
from tests.support.waiting import until

each_form = pytest.mark.parametrize(
    "wait",
    [lambda job, timeout: job.result(timeout), lambda job, timeout: asyncio.run(job.aresult(timeout))],
    ids=["sync", "async"],
)
on_sqlite = pytest.mark.parametrize("world", ["sqlite"], indirect=True)


@pytest.fixture
def app(world, monkeypatch):
    monkeypatch.setattr("dibs.job._CHECK_AFTER", 0.01)
    monkeypatch.setattr(unserved, "TIMEOUT", 60)
    with contextlib.closing(Dibs(world.url, namespace=getattr(world, "namespace", ""))) as made:
        yield made


@pytest.fixture
def job(app):
    return app.task(name="work", queue="mail")(lambda: 7).enqueue()


def warned(caplog):
    return [record.getMessage() for record in caplog.records if record.name == "dibs.producer"]


@each_form
def test_a_long_wait_logs_the_queue_without_a_consumer_and_continues(app, job, wait, caplog):
    with ThreadPoolExecutor(1) as pool:
        result = pool.submit(wait, job, None)
        try:
            until(lambda: warned(caplog))
        finally:
            until(app.drain)

    assert result.result() == 7
    (warning,) = warned(caplog)
    assert f"Queue 'mail' in {app.broker.location} has no consumer" in warning


@each_form
def test_result_pending_names_the_queue_without_a_consumer(app, job, wait):
    assert job.status() == "ready"

    for asked, timeout in ((job, 0), (job, 0.001), (app.job(job.id), 0.03)):
        with pytest.raises(ResultPending) as caught:
            wait(asked, timeout)

        assert f"Queue 'mail' in {app.broker.location} has no consumer" in str(caught.value)


def test_result_pending_names_a_paused_queue(app, job):
    app.broker.pause("mail")

    with pytest.raises(ResultPending, match=r"Queue 'mail' in .* is paused"):
        job.result(0.001)


@on_sqlite
def test_a_queue_with_a_consumer_is_not_reported(app, job, caplog):
    with contextlib.closing(app.broker.consume(["mail"], limit=1)), pytest.raises(ResultPending, match=r"waiting\.$"):
        job.result(0.05)

    assert not warned(caplog)


@on_sqlite
def test_a_busy_worker_without_a_subscription_counts_as_a_consumer(app, job, monkeypatch):
    monkeypatch.setattr(app.broker.ledger, "workers", lambda: [SimpleNamespace(queues=["mail"])])

    with pytest.raises(ResultPending, match=r"yet\.$"):
        job.result(0)


@on_sqlite
def test_many_waiters_share_one_question_and_one_warning(app, job, monkeypatch, caplog):
    asked = []
    monkeypatch.setattr(unserved, "_REUSE", 600)
    monkeypatch.setattr(app.broker, "queues", lambda names: asked.append(names) or [])

    with ThreadPoolExecutor(8) as pool:
        errors = [future.exception() for future in [pool.submit(job.result, 0.03) for _ in range(16)]]

    assert all("no consumer" in str(error) for error in errors)
    assert len(asked) == len(warned(caplog)) == 1


@on_sqlite
@each_form
def test_a_silent_broker_does_not_hold_up_the_timeout(app, job, wait, monkeypatch):
    is_released = threading.Event()

    def hang(names):
        is_released.wait()
        raise BrokerUnavailable("gone")

    monkeypatch.setattr(unserved, "TIMEOUT", 0.01)
    monkeypatch.setattr(app.broker, "queues", hang)

    with pytest.raises(ResultPending, match=r"waiting\.$"):
        wait(job, 0.03)
    is_released.set()


@on_sqlite
def test_result_pending_names_the_queue_of_an_input_without_a_consumer(app):
    echo = app.task(name="echo")(lambda value: value)
    app.queue("mail")
    job = echo.enqueue(echo.prepare(echo.using(queue="mail").prepare(1).output).output)

    with contextlib.closing(app.broker.consume(["default"], limit=1)), pytest.raises(ResultPending) as caught:
        job.result(0)

    assert f"another job of its flow. Queue 'mail' in {app.broker.location} has no consumer" in str(caught.value)


@on_sqlite
@pytest.mark.parametrize("cause", ["Task 'fetch' .* is paused", "Queue 'mail' .* is paused"])
def test_result_pending_names_the_pause_of_a_distant_input_behind_healthy_ones(app, cause):
    echo = app.task(name="echo")(lambda value: value)
    call = app.task(name="fetch", queue="mail")(lambda: 1).prepare()
    for _ in range(30):
        call = echo.prepare(call.output)
    job = echo.enqueue([*(echo.prepare(number).output for number in range(30)), call.output])
    app.control.pause_task("fetch") if "Task" in cause else app.control.pause("mail")

    with (
        contextlib.closing(app.broker.consume(["default", "mail"], limit=1)),
        pytest.raises(ResultPending, match=cause),
    ):
        job.result(0)


@on_sqlite
def test_result_pending_does_not_blame_the_queue_of_a_job_that_has_fanned_out(app):
    part = app.task(name="part", queue="mail")(lambda: 1)
    job = app.task(name="whole")(lambda: part.using(delay=3600).prepare().output).enqueue()
    app.drain()
    app.control.pause("default")

    with pytest.raises(ResultPending, match=r"of its flow. Queue 'mail' .* has no consumer"):
        job.result(0)
