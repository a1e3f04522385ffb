"""Checkpoints and snoozes in a sandbox."""

import asyncio
import contextlib

import pytest

from dibs import (
    Checkpoint,
    Done,
    JobInterrupted,
    Released,
    ResultPending,
    Snooze,
    UsageError,
    current_job,
)
from dibs.current import message_of
from dibs.model.checkpoints import count_saves
from dibs.testing import Sandbox

DRAINS = {
    "drain": lambda sandbox, app: sandbox.drain(),
    "advance": lambda sandbox, app: sandbox.advance(1),
    "app": lambda sandbox, app: app.drain(),
}


@pytest.fixture
def starts():
    return []


@pytest.fixture(params=["plain", "async"])
def count(app, starts, request):
    def count(end: int, *, last: Checkpoint[int] = Checkpoint(0)) -> int:
        starts.append(last.value)
        for number in range(last.value + 1, end + 1):
            last.save(number)
            last.save(number)
        return current_job().attempt

    async def acount(end: int, *, last: Checkpoint[int] = Checkpoint(0)) -> int:
        return await asyncio.to_thread(count, end, last=last)

    return app.task(name="count", retries=0)(count if request.param == "plain" else acount)


def test_a_save_interrupts_nothing_by_default(sandbox, count, starts):
    count.enqueue(3)

    assert not sandbox.interrupts
    assert sandbox.drain() == [Done(b"1")]
    assert starts == [0]


def test_the_count_of_saves_continues_in_each_run(sandbox, app):
    counts = []

    @app.task(name="step")
    def step(*, last: Checkpoint[int] = Checkpoint(0)):
        counts.append(count_saves(message_of(current_job()).headers))
        last.save(min(last.value + 1, 3))

    sandbox.interrupts = True
    step.enqueue()
    sandbox.drain()

    assert counts == [0, 1, 2, 3]  # RabbitMQ takes the state with the higher count for the newer one


@pytest.mark.parametrize("drain", DRAINS)
def test_a_job_resumes_at_each_new_value(sandbox, app, count, starts, drain):
    sandbox.interrupts = True
    job = count.enqueue(3)

    outcomes = DRAINS[drain](sandbox, app)

    assert outcomes == [Released()] * 3 + [Done(b"1")]
    assert starts == [0, 1, 2, 3]
    assert [run.outcome for run in job.info().runs] == ["interrupted"] * 3 + ["done"]


def test_eager_mode_resumes_a_job_that_another_waits_for(app, count, starts):
    waiting = app.task(name="wait")(lambda: count.enqueue(2).result())

    with Sandbox(eager=True, interrupts=True, failures="raise") as sandbox:
        assert waiting.enqueue().result() == 1

    assert starts == [0, 1, 2]
    assert sandbox.interrupts


def test_a_job_that_catches_the_interruption_is_resumed(sandbox, app):
    @app.task(name="catch")
    def catch(*, last: Checkpoint[int] = Checkpoint(0)) -> str:
        with contextlib.suppress(JobInterrupted):
            last.save(1)  # the second run saves the same value
            return "whole"
        return "half"

    sandbox.interrupts = True
    catch.enqueue()

    assert sandbox.drain() == [Released(), Done(b'"whole"')]


def test_a_checkpoint_is_not_an_argument(sandbox, count):
    count.enqueue(3)

    assert sandbox.assert_enqueued(count).arguments == {"end": 3}


@pytest.mark.parametrize("drain", DRAINS)
def test_a_job_that_resets_its_checkpoint_fails_the_test(sandbox, app, drain):
    @app.task(name="reset")
    def reset(*, last: Checkpoint[int] = Checkpoint(0)) -> None:
        for number in range(3):
            last.save(number)

    sandbox.interrupts = True
    reset.enqueue()

    with pytest.raises(UsageError, match=r"task reset gets no further.*must not reset it"):
        DRAINS[drain](sandbox, app)


def test_a_job_may_have_more_handovers_than_repeats(sandbox, count):
    sandbox.interrupts = True
    count.enqueue(120)

    assert sandbox.drain()[-1] == Done(b"1")


def test_a_job_that_saves_before_any_work_fails_the_test(sandbox, app, monkeypatch):
    @app.task(name="runs")
    def runs(*, number: Checkpoint[int] = Checkpoint(0)) -> None:
        number.save(number.value + 1)

    monkeypatch.setattr("dibs.execution.drain._MOST_RERUNS", 20)
    sandbox.eager = sandbox.interrupts = True

    with pytest.raises(UsageError, match="task runs has not ended after 20 interrupted runs"):
        runs.enqueue()


@pytest.mark.parametrize("interrupts", [False, True])
def test_a_retry_and_a_replay_continue(sandbox, app, interrupts):
    done, failures = [], [2, 4]

    @app.task(name="work", retries=1)
    def work(*, last: Checkpoint[int] = Checkpoint(0)) -> None:
        for number in range(last.value + 1, 6):
            if number in failures:
                failures.remove(number)
                raise ConnectionError
            done.append(number)
            last.save(number)

    sandbox.interrupts = interrupts
    job = work.enqueue()
    sandbox.advance(3600)
    assert (job.status(), done) == ("dead", [1, 2, 3])

    app.control.replay(job.id)
    sandbox.drain()

    assert (job.status(), done) == ("done", [1, 2, 3, 4, 5])


def test_advance_ends_a_snooze_which_is_no_failure(app, caplog):
    @app.task(name="wait", retries=0)
    def wait() -> None:
        raise Snooze(60, f"snooze {current_job().snoozes}")

    with Sandbox(failures="raise", eager=True) as sandbox:
        sandbox.advance(0)
        job = wait.enqueue()
        with pytest.raises(ResultPending, match="It waits for its snooze"):
            job.result()

        assert [len(sandbox.advance(seconds)) for seconds in (59, 1, 120)] == [0, 1, 2]

    assert caplog.records == []


@pytest.mark.parametrize("has_sandbox", [True, False])
def test_an_endless_snooze_fails_the_test(app, has_sandbox, monkeypatch):
    @app.task(name="wait")
    def wait() -> None:
        raise Snooze(0)

    monkeypatch.setattr("dibs.execution.drain._SAME_SNOOZES", 20)
    app.use("memory://")
    with Sandbox() if has_sandbox else contextlib.nullcontext() as sandbox:
        wait.enqueue()

        with pytest.raises(UsageError, match=r"task wait keeps snoozing.*20 times"):
            (sandbox or app).drain()


def test_snoozes_with_progress_or_with_a_delay_are_not_endless(sandbox, app, monkeypatch):
    @app.task(name="take_turns")
    def take_turns(*, last: Checkpoint[int] = Checkpoint(0)) -> None:
        if current_job().snoozes < 60:
            last.save(min(last.value + 1, 30))
            raise Snooze(0 if last.value < 30 else 1)

    monkeypatch.setattr("dibs.execution.drain._SAME_SNOOZES", 20)
    job = take_turns.enqueue()

    sandbox.advance(60)

    assert job.status() == "done"
