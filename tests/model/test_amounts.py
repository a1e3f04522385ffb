"""Every option that takes a number accepts NumPy's, and names a wrong type instead of a range."""

import datetime as dt
import itertools
from decimal import Decimal

import numpy as np
import pytest

from dibs import Backoff, BadArguments, BadOption, Dibs, Every, Limit, Retry
from dibs.client.state import state_of
from dibs.current import CurrentJob
from dibs.execution.run import Unwatched
from dibs.model.message import Message
from dibs.testing.clock import Clock


def task(**options):
    return Dibs("memory://").task(name="work", **options)(lambda: None)


def finished_job():
    app = Dibs("memory://")
    job = app.task(name="work")(lambda: None).enqueue()
    app.drain()
    return job


class Progress(Unwatched):
    def progress(self, done, total, note):
        self.amounts = done, total


def progress(*amounts):
    watch = Progress()
    CurrentJob(Message(body=b"", queue="q", id="1"), watch).progress(*amounts)
    return watch.amounts


def advanced(duration):
    clock = Clock()
    return -clock.stop() + clock.after(duration)


DURATIONS = {
    "timeout": lambda value: float(task(timeout=value).policy.timeout),
    "using timeout": lambda value: task().using(timeout=value).prepare().message.headers,
    "delay": lambda value: task().using(delay=value).options.due(1),
    "expires": lambda value: task(expires=value).options.deadline(1),
    "keep": lambda value: task(keep=value).prepare().message.keep,
    "Backoff first": lambda value: Backoff(first=value, jitter=False).delay_after(1),
    "Backoff limit": lambda value: Backoff(first=1, limit=value, jitter=False).delay_after(9),
    "Retry": lambda value: Retry(delay=value).delay,
    "handover_timeout": lambda value: float(
        state_of(Dibs("memory://", handover_timeout=value)).connection._handover_timeout
    ),
    "unknown_task_limit": lambda value: float(Dibs("memory://", unknown_task_limit=value).unknown_task_limit),
    "keep_dead": lambda value: float(state_of(Dibs("memory://", keep_dead=value)).keep_dead),
    "patience": lambda value: Dibs("memory://").use(patience=value),
    "result": lambda value: finished_job().result(value),
    "jobs timeout": lambda value: Dibs("memory://").jobs(timeout=value),
    "advance": advanced,
}
NUMBERS = DURATIONS | {
    "retries": lambda value: task(retries=value).policy.retries,
    "using retries": lambda value: task().using(retries=value).prepare().message.headers,
    "priority": lambda value: task().using(priority=value).prepare().message.priority,
    "factor": lambda value: Backoff(factor=value),
    "running": lambda value: Limit("api", running=value).running,
    "Every": lambda value: Every(minutes=value),
    "done": progress,
    "total": lambda value: progress(1, value),
    "limit": lambda value: Dibs("memory://").jobs(limit=value),
    "since": lambda value: Dibs("memory://").jobs(since=value),
    "dead limit": lambda value: Dibs("memory://").control.dead(limit=value),
}


@pytest.mark.parametrize("use", NUMBERS.values(), ids=NUMBERS)
def test_a_numpy_integer_counts_as_an_int(use):
    assert repr(use(np.int64(3))) == repr(use(3))


@pytest.mark.parametrize("use", DURATIONS.values(), ids=DURATIONS)
def test_a_duration_may_be_any_number_or_a_timedelta(use):
    given = [np.float32(2.5), Decimal("2.5"), dt.timedelta(seconds=2.5), np.timedelta64(2500, "ms")]

    assert [repr(use(value)) for value in given] == [repr(use(2.5))] * len(given)


@pytest.mark.parametrize("use", NUMBERS.values(), ids=NUMBERS)
def test_a_wrong_type_is_named(use):
    for value in ("3", [3], np.array([3, 4])):
        with pytest.raises(BadOption, match=f"not {type(value).__name__}"):
            use(value)


@pytest.mark.parametrize("use", NUMBERS.values(), ids=NUMBERS)
def test_a_number_out_of_range_is_not_called_a_wrong_type(use):
    with pytest.raises(BadOption, match="must be") as caught:
        use(-1)

    assert "not int" not in str(caught.value)


@pytest.mark.parametrize("value", [0, dt.timedelta(0), float("nan"), float("inf"), 10**20, True, False], ids=str)
def test_a_refused_keep_dead_names_the_value_that_keeps_letters(value):
    with pytest.raises(BadOption, match=r"^keep_dead=.*: must be .*None .* for ever"):
        Dibs("memory://", keep_dead=value)


def test_a_float_is_named_where_an_int_is_needed():
    with pytest.raises(BadOption, match=r"^retries=3\.0: must be an int, not float\.$"):
        task(retries=3.0)


def test_an_integer_that_is_too_long_to_print_is_refused():
    with pytest.raises(BadOption, match=r"^Retry\(delay=…\): must be from 0 seconds to 400 days\.$"):
        Retry(delay=10**5000)


def test_a_batch_has_a_largest_size(monkeypatch):
    app = Dibs("memory://")
    call = app.task(name="work")(lambda: None).prepare()
    with pytest.raises(BadOption, match="more than 10,000,000"):
        app.control.dead(range(10**12))
    monkeypatch.setattr("dibs.model.sizes.BATCH_ITEMS", 5)

    with pytest.raises(BadOption, match="more than 5 calls"):
        app.enqueue_many(itertools.repeat(call))


def test_a_private_task_hides_its_keys_in_an_error():
    work = Dibs("memory://").task(name="work", private=True)(lambda value: None)

    with pytest.raises(BadArguments, match=r"at value\[…\]\.$"):
        work.enqueue({"secret": object()})
