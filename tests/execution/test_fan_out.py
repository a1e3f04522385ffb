"""A task that returns the outputs of prepared calls."""

import datetime as dt
import functools
from contextlib import closing, contextmanager
from contextvars import ContextVar

import pytest
from msgspec.structs import replace

from dibs import Cancelled, Dead, Dibs, Done, FannedOut, JobFailed, ResultNotKept, current_job
from dibs.execution.blocking import as_plain
from dibs.execution.run import Unwatched
from dibs.model import flows
from dibs.model.keys import KEYS
from dibs.worker.supervisor.cancelling import final


@pytest.fixture(params=["bare", "around"])
def app(request):
    """With an `around` hook, the children are prepared inside it."""
    with closing(Dibs("memory://", defaults={"retries": 0})) as made:
        if request.param == "around":
            made.around(contextmanager(lambda job: (yield)))
        yield made


@pytest.fixture
def echo(app):
    return app.task(name="echo")(lambda value=None: value)


def test_the_job_keeps_its_id_and_gets_its_result_without_a_second_call(app, echo):
    runs = []

    @app.task(name="split")
    def split(text: str) -> dict[str, list[dt.date]]:
        runs.append(current_job().id)
        return {"days": [echo.prepare(day).output for day in text.split()], "none": []}

    job = split.enqueue("2030-01-02 2030-01-03")

    assert [type(outcome) for outcome in app.drain()] == [FannedOut, Done, Done, Done]
    assert (job.result(0), runs) == ({"days": [dt.date(2030, 1, 2), dt.date(2030, 1, 3)], "none": []}, [job.id])


def test_a_coroutine_and_a_decorated_function_can_fan_out(app, echo):
    async def later():
        return echo.prepare(1).output

    def inner():
        return echo.prepare(2).output

    @functools.wraps(inner)
    def wrapper():
        return inner()

    jobs = [app.task(name="later")(later).enqueue(), app.task(name="wrapped")(wrapper).enqueue()]
    app.drain()

    assert [job.result(0) for job in jobs] == [1, 2]
    assert type(as_plain(app._runner().begin(app.tasks["later"].prepare().message)).run(Unwatched())) is FannedOut


def test_the_job_waits_without_its_keys_and_its_expiry(app, echo):
    task = app.task(name="split", unique=True, expires=60)(lambda: echo.prepare().output)
    job = task.enqueue()

    outcome = app.drain()[0]

    assert (KEYS in outcome.message.headers, outcome.message.expires) == (False, None)
    assert flows.membership_of(outcome.message.headers) == flows.Membership(job.id, 2)
    assert [flows.membership_of(child.headers) for child in outcome.children] == [flows.Membership(job.id, 1)]


@pytest.mark.parametrize("is_async", [False, True])
def test_on_enqueue_sees_the_job_and_the_context_of_its_hooks(app, echo, is_async):
    tenant = ContextVar("tenant", default="none")
    child = echo.prepare()

    async def later():
        return child.output

    job = app.task(name="split")(later if is_async else lambda: child.output).enqueue()
    app.on_enqueue(lambda headers: headers.update(tenant=tenant.get(), parent=current_job().id))
    if has_hooks := bool(app._hooks.arounds):

        @app.around
        @contextmanager
        def use_tenant(job):
            token = tenant.set("acme")
            yield
            tenant.reset(token)

    app.drain()

    assert app.job(child.id).info().headers == {"tenant": "acme" if has_hooks else "none", "parent": job.id}


@pytest.mark.parametrize(
    ("make", "error"),
    [
        (lambda echo: echo.using(queue="nowhere").prepare().output, "UnknownQueue"),
        (lambda echo: echo.using(id=current_job().id).prepare().output, "BadOption"),
        (lambda echo: [echo.prepare().output for _ in range(5)], "MessageTooLarge"),
        (lambda echo: [echo.prepare().output, object()], "BadArguments"),
        (lambda echo: [object(), echo.prepare().output], "BadArguments"),
    ],
)
def test_children_that_cannot_be_enqueued_fail_the_run(app, echo, monkeypatch, make, error):
    monkeypatch.setattr(flows, "MOST_JOBS", 3)
    job = app.task(name="split")(lambda: make(echo)).enqueue()

    app.drain()

    with pytest.raises(JobFailed) as caught:
        job.result(0)
    assert (caught.value.type_name, len(app.jobs().jobs)) == (error, 1)
    assert "HasPlaceholder" not in caught.value.traceback


def test_a_hook_that_fails_after_the_task_enqueues_nothing(app, echo):
    @app.around
    @contextmanager
    def commit(job):
        yield
        raise OSError("commit failed")

    app.task(name="split")(lambda: echo.prepare().output).enqueue()

    assert ([type(outcome) for outcome in app.drain()], len(app.jobs().jobs)) == ([Dead], 1)


def test_a_consumer_cannot_fan_out(app, echo):
    app.consumer("plain", retries=0)(lambda message: echo.prepare().output)
    app.send("plain", "a")

    (outcome,) = app.drain()

    assert "Enqueue the call instead" in outcome.error


def test_a_filled_in_result_over_the_limit_is_not_kept(app):
    large = app.task(name="large")(lambda: "x" * 600_000)
    job = app.task(name="split")(lambda: [large.prepare().output] * 2).enqueue()

    app.drain()

    with pytest.raises(ResultNotKept, match="the limit is 1048576"):
        job.result(0)


def test_a_job_that_never_got_its_inputs_does_not_run(app, echo):
    message = flows.with_membership(echo.prepare(echo.prepare().output).message, "flow", 1)

    outcome = app._runner().begin(flows.release(message, [], 0))

    assert (outcome.reason, "Enqueue the flow again" in outcome.error) == ("bad-arguments", True)


def test_only_a_member_of_a_flow_can_carry_a_result(app, echo):
    assert app._runner().begin(replace(echo.prepare().message, body=b'{"result":1}')).reason == "unreadable"


def test_a_cancel_request_discards_the_children(echo):
    message = echo.prepare().message

    assert final(FannedOut(message, (message,))) == Cancelled()
