"""When a job counts as done: exits, decorators and work that was never evaluated."""

import asyncio
import contextlib
import dataclasses
import functools
import inspect
import itertools
import signal
import sys
from concurrent.futures import Future
from threading import Thread

import pytest

from dibs import Dead, Dibs, Done

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")


def run(function, **options):
    app = Dibs("memory://")
    job = app.task(name="work", retries=0, **options)(function).enqueue()
    (outcome,) = app.drain()
    return outcome, getattr(app.broker.ledger.job(job.id), "log", None)


def plain():
    return 1


def generator():
    yield 1


async def coroutine():
    return 1


async def async_generator():
    yield 1


def with_wraps(use, function):
    return functools.wraps(function)(lambda: use(function))


def without_wraps(use, function):
    use = functools.partial(use)
    return lambda *args: use(function)


class AsObject:
    def __init__(self, use, function):
        self.use, self.function = use, function
        functools.update_wrapper(self, function)

    def __call__(self):
        return self.use(self.function)


DECORATORS = pytest.mark.parametrize("decorate", [with_wraps, without_wraps, AsObject])


@DECORATORS
@pytest.mark.parametrize("body", [generator, coroutine, async_generator])
@pytest.mark.parametrize("use", [lambda f: f(), lambda f: f() and None, lambda f: {"result": f()}])
def test_a_body_that_its_decorator_never_starts_fails_every_time(decorate, body, use):
    task = decorate(use, body)

    assert [type(run(task)[0]) for _ in range(2)] == [Dead, Dead]


@pytest.mark.parametrize(
    "task",
    [
        contextlib.contextmanager(generator),
        functools.lru_cache(generator),
        with_wraps(functools.partial, plain),
        with_wraps(lambda f: (f() for _ in "a"), plain),
    ],
)
def test_a_body_that_is_only_prepared_fails(task):
    outcome, _ = run(task)

    assert isinstance(outcome, Dead)
    assert "never ran" in outcome.error


@DECORATORS
@pytest.mark.parametrize(
    ("body", "use"),
    [
        (generator, lambda f: next(f())),
        (generator, lambda f: f() and sum(f())),
        (coroutine, lambda f: inspect.iscoroutinefunction(f) and f in {coroutine, plain} and asyncio.run(f())),
        (async_generator, lambda f: asyncio.run(asyncio.wait_for(anext(f()), None))),
        (coroutine, lambda f: 1),
    ],
)
def test_a_decorator_may_run_or_skip_the_body(decorate, body, use):
    assert run(decorate(use, body)) == (Done(b"1"), [])


@dataclasses.dataclass
class Report:
    rows: object


@pytest.mark.parametrize(
    "make",
    [
        generator,
        async_generator,
        Future,
        Thread,
        lambda: map(str, "a"),
        lambda: [generator()],
        lambda: (letter for letter in "a"),
        lambda: itertools.chain(filter(None, "a")),
        lambda: Report(zip("a", "b", strict=True)),
        lambda: [*range(500), object(), {"rows": frozenset([map(str, "a")])}],
    ],
)
@pytest.mark.parametrize("options", [{}, {"keep": 0}, {"private": True}], ids=str)
def test_a_job_that_returns_unevaluated_work_is_a_dead_letter(make, options):
    def work():
        return make()

    outcome, _ = run(work, **options)

    assert isinstance(outcome, Dead)
    assert "returned work that has not run" in outcome.error


@pytest.mark.parametrize(
    ("result", "said"),
    [
        ({"secret": [object()]}, "or pass its data as a dict. It is at result['secret'][0]."),
        (["secret" * 3_000_000], "bytes of JSON; the limit is"),
    ],
    ids=["object", "large"],
)
def test_a_result_that_cannot_be_stored_makes_a_dead_letter_unless_it_is_not_kept(result, said):
    outcome, _ = run(lambda: result)
    unkept = [run(lambda: result, **options)[0] for options in ({"private": True}, {"keep": 0})]

    assert (outcome.reason, said in outcome.error, "secretsecret" in outcome.error) == ("failed", True, False)
    assert unkept == [Done()] * 2


@pytest.mark.parametrize(("code", "kind"), [(0, Done), (None, Done), (1, Dead), ("", Dead), ("0", Dead)])
def test_only_exit_status_0_is_a_success(code, kind):
    async def leave():
        sys.exit(code)

    async def gather():
        await asyncio.gather(leave())

    assert [type(run(task)[0]) for task in (lambda: sys.exit(code), leave, gather)] == [kind] * 3


@pytest.mark.parametrize("wrap", [lambda handler: handler, functools.partial])
def test_an_exit_by_a_signal_handler_is_not_a_success(wrap):
    former = signal.signal(signal.SIGUSR1, wrap(lambda *_: sys.exit(0)))

    outcome, _ = run(lambda: signal.raise_signal(signal.SIGUSR1))

    signal.signal(signal.SIGUSR1, former)
    assert isinstance(outcome, Dead)


def test_an_integer_that_a_float_cannot_hold_is_returned_whole():
    app = Dibs("memory://")

    @app.task(name="count")
    def count() -> float:
        return 2**53 + 1

    job = count.enqueue()
    app.drain()

    assert job.result(0) == 2**53 + 1
