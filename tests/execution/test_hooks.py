"""Hooks, defaults, tags and `find_task` in one process, with their bad input."""

import asyncio
import datetime as dt
import importlib
import sys
import uuid
from contextlib import asynccontextmanager, contextmanager, nullcontext, suppress
from contextvars import ContextVar

import pytest

from dibs import (
    Backoff,
    BadArguments,
    BadOption,
    BadTask,
    Dibs,
    Done,
    JobFailed,
    MessageTooLarge,
    Retry,
    TaskOptions,
    current_job,
)
from dibs.app import make_runner
from dibs.model.options import Options, Policy
from tests.support.waiting import job


@pytest.fixture
def app():
    return Dibs("memory://", defaults=TaskOptions(retries=0))


@pytest.fixture(params=["plain", "async"])
def run(app, request):
    """Run a function as a task of each kind, and return the outcome."""

    def run(function, **options):
        async def coroutine():
            return function()

        app.task(name="work", **options)(function if request.param == "plain" else coroutine).enqueue()
        (outcome,) = app.drain()
        return outcome

    return run


def recording(events, name):
    @contextmanager
    def hook(job):
        events.append(f"enter {name}")
        yield
        events.append(f"exit {name}")

    return hook


def test_the_first_hook_is_the_outermost_and_exit_0_is_no_exception(app, run):
    events = []
    app.around(recording(events, "a"))
    app.around(recording(events, "b"))

    assert run(lambda: sys.exit(events.append("task"))) == Done(b"null")
    assert events == ["enter a", "enter b", "task", "exit b", "exit a"]


def test_a_hook_can_replace_an_exception(app, run):
    @app.around
    @contextmanager
    def later(job):
        try:
            yield
        except ZeroDivisionError:
            raise Retry(delay=60) from None

    assert run(lambda: 1 / 0, retries=1).delay == 60


def test_a_suppressed_exception_makes_the_job_done(app, run):
    app.around(lambda job: suppress(ZeroDivisionError))

    assert run(lambda: 1 / 0) == Done(b"null")


class FailsAtExit(nullcontext):
    def __exit__(self, *raised):
        raise OSError

    async def __aexit__(self, *raised):
        raise OSError


@pytest.mark.parametrize("make", [lambda: 1 / 0, lambda: None, sys.exit, FailsAtExit])
def test_a_broken_hook_fails_the_job_with_its_name(app, run, make):
    app.around(recording([], "innocent"))

    @app.around
    def guilty(job):
        return make()

    dead = run(lambda: None)

    assert dead.reason == "failed"
    assert f"around hook {guilty.__qualname__}" in dead.error
    assert dead.error.count("hook recording") == 0


def test_the_error_of_a_task_names_no_hook(app, run):
    app.around(recording([], "a"))

    dead = run(lambda: 1 / 0)

    assert "around" not in dead.error


@asynccontextmanager
async def session(job):
    yield
    raise OSError


def test_an_async_hook_is_refused_beside_a_sync_consumer(app):
    app.around(session)
    app.consumer("plain")(lambda message: None)

    with pytest.raises(BadTask, match=r"session is async.*coroutines_only=True"):
        app.drain()


def test_a_hook_for_coroutines_skips_sync_tasks(app, run):
    app.around(coroutines_only=True)(session)

    assert isinstance(run(lambda: None), Done) != app.tasks["work"].is_async


def test_consumers_are_wrapped_but_send_and_prepare_call_no_hook(app):
    seen = []
    app.around(lambda job: nullcontext(seen.append((job.task, job.headers))))
    app.on_enqueue(lambda headers: 1 / 0)
    app.consumer("plain")(lambda message: None)

    app.task(name="work")(lambda: None).prepare()
    app.send("plain", "x", headers={"a": 1})
    app.drain()

    assert seen == [(None, {"a": 1})]


@pytest.mark.parametrize("register", ["around", "on_enqueue"])
@pytest.mark.parametrize("hook", [lambda: None, lambda one: (yield), asyncio.sleep, "text"])
def test_a_hook_that_cannot_work_is_refused(app, register, hook):
    with pytest.raises(BadTask):
        getattr(app, register)(hook)


def test_a_death_handler_must_take_one_argument(app):
    with pytest.raises(BadTask, match="one argument, the DeadJob"):
        app.on_dead(name="alert")(lambda: None)


def test_a_failing_enqueue_hook_stores_nothing_of_the_batch(app):
    work = app.task(name="work")(lambda: None)
    app.on_enqueue(lambda headers: headers["needed"])

    with pytest.raises(KeyError, match="on_enqueue hook"):
        app.enqueue_many([work.using(headers={"needed": 1}).prepare(), work.prepare()])

    assert app.drain() == []


def test_aenqueue_gives_the_hook_the_callers_context(app):
    tenant = ContextVar("tenant")
    work = app.task(name="work")(lambda: current_job().headers)
    app.on_enqueue(lambda headers: headers.update(tenant=tenant.get()))

    async def view():
        tenant.set(7)
        await work.using(headers={"a": 1}).using(headers={"b": 2}).aenqueue()

    asyncio.run(view())

    assert app.drain() == [Done(b'{"a":1,"b":2,"tenant":7}')]


@pytest.mark.parametrize(
    "headers",
    [{"dibs-tags": {}}, {1: 1}, {"": 1}, {"n" * 256: 1}]
    + [
        {"a": [value]} for value in (object(), {1}, b"x", uuid.UUID(int=1), {1: 2}, float("nan"), 2**63, "x" * 70_000)
    ],
)
def test_invalid_headers_are_refused(app, headers):
    work = app.task(name="work")(lambda: None)

    with pytest.raises((BadArguments, MessageTooLarge)):
        work.using(headers=headers).enqueue()
    app.on_enqueue(lambda given: given.update(headers))
    with pytest.raises((BadArguments, MessageTooLarge)):
        work.enqueue()

    assert app.drain() == []


def test_each_task_option_has_a_default():
    assert TaskOptions.__optional_keys__ <= {*Options.__struct_fields__, *Policy.__struct_fields__}


def test_a_call_wins_over_its_task_and_a_task_over_the_defaults():
    app = Dibs("memory://", defaults=TaskOptions(timeout=60, retries=1, queue="mail"))
    plain = app.task(name="plain")(lambda: None)
    own = app.task(name="own", timeout=None, retries=2)(lambda: None)
    tasks = [plain, own, plain.using(timeout=None), own.using(timeout=5).using(retries=0, queue=None)]

    calls = [make_runner(app).begin(task.prepare().message) for task in tasks]

    assert [(call.policy.timeout, call.policy.retries) for call in calls] == [(60, 1), (None, 2), (None, 1), (5, 0)]
    assert {call.message.queue for call in calls} == {"mail"}


@pytest.mark.parametrize("defaults", [{"timout": 1}, {"timeout": 0}, {"tags": "a"}, {"delay": 1}, "timeout"])
def test_invalid_defaults_are_refused(defaults):
    with pytest.raises(BadOption):
        Dibs("memory://", defaults=defaults)


@pytest.mark.parametrize(
    "options",
    [
        {"timeout": 0},
        {"retries": None},
        {"headers": ["a"]},
        {"tags": "order"},
        *({"tags": {name: 1}} for name in ("", "a=b", "a b", "-a", "\x1b", "n" * 61, 7)),
        *({"tags": {"a": value}} for value in ("x" * 257, object(), "\ud800")),
        {"tags": {f"t{number}": 1 for number in range(17)}},
    ],
)
def test_invalid_options_of_a_call_are_refused(app, options):
    with pytest.raises((BadOption, BadArguments)):
        app.task(name="work")(lambda: None).using(**options).enqueue()


def test_a_tag_is_the_json_of_its_argument_without_quotes(app):
    @app.task(name="work", tags=("text", "day", "flag"))
    def work(text: str, day: dt.date | None = None, *, flag: bool = True): ...

    odd = "%_\"'<b>\x1b[2J\\"

    assert work.prepare(odd).message.tags == {"text": odd, "flag": "true"}
    assert work.using(tags={"flag": None, "text": [1]}).prepare(day=dt.date(2026, 1, 2), text="").message.tags == {
        "text": "[1]",
        "day": "2026-01-02",
    }


@pytest.mark.parametrize("tags", ["oder", ("order", "rest"), {"order": 1}, True])
def test_a_tag_must_name_a_parameter(app, tags):
    with pytest.raises(BadOption, match=r"not a parameter of task work.*from: order\."):
        app.task(name="work", tags=tags)(lambda order, **rest: None)


@pytest.mark.parametrize("module", ["shop.errors", "__main__"])
@pytest.mark.parametrize("text", ["short", "x" * 20_000, "a\nException class: os.system"], ids=len)
def test_the_class_path_survives_any_message(app, module, text):
    @app.task(name="work")
    def work():
        raise type("Gone", (Exception,), {"__module__": module})(text) from OSError(text)

    failing = work.enqueue()
    app.drain()

    with pytest.raises(JobFailed) as failed:
        failing.result()
    assert (failed.value.error_class, failed.value.type_name) == (f"{module}.Gone", "Gone")


@pytest.mark.parametrize(
    ("find", "reason"),
    [
        (lambda name: None, "unknown-task"),
        (lambda name: 1 / 0, "failed"),
        (str.upper, "failed"),
        (lambda name: sys.exit(), "failed"),
    ],
)
def test_a_task_that_is_not_found_ends_only_its_job(find, reason):
    app = Dibs("memory://", find_task=find, unknown_task_limit=0, defaults={"retries": 0})
    app.broker.send([job("default", task="late")])

    (dead,) = app.drain()

    assert (dead.reason, "find_task hook" in dead.error) == (reason, reason == "failed")


def test_a_module_whose_import_failed_is_imported_again(tmp_path, monkeypatch):
    app = Dibs(
        "memory://",
        find_task=lambda name: importlib.import_module("late").work,
        defaults={"backoff": Backoff(first=0)},
    )
    source = "from sys import app, divisors\n@app.task\ndef work(): return VALUE\nVALUE = 6 // divisors.pop()"
    (tmp_path / "late.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "app", app, raising=False)
    monkeypatch.setattr(sys, "divisors", [2, 0], raising=False)
    app.broker.send([job("default", task="late.work")])

    retry, done = app.drain()
    del sys.modules["late"]

    assert ("ZeroDivisionError" in retry.message.error, done) == (True, Done(b"3"))


def test_headers_that_a_hook_returns_instead_of_setting_are_refused(app):
    work = app.task(name="work")(lambda: None)
    app.on_enqueue(lambda headers: headers.setdefault("context", {"user": 7}))
    app.on_enqueue(lambda headers: headers.setdefault("secret", {"token": 1}))
    app.on_enqueue(lambda headers: headers.pop("secret"))
    app.on_enqueue(lambda headers: headers.pop("absent", {}))
    app.on_enqueue(lambda headers: headers)
    assert work.enqueue().info().headers == {"context": {"user": 7}}

    app.on_enqueue(lambda headers: {**headers, "tenant": "acme"})

    with pytest.raises(BadTask, match="returned a dict, which has no effect"):
        work.enqueue()


@pytest.mark.parametrize("kind", ["on_stop", "on_enqueue"])
def test_a_context_manager_that_would_never_be_entered_is_refused(app, kind):
    @contextmanager
    def hook(*_):
        yield

    with pytest.raises(BadTask, match=f"The {kind} hook .* has a yield"):
        getattr(app, kind)(hook)
