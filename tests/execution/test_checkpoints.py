"""What a task sees of its checkpoints, and what each end of a run does with them."""

import asyncio
import datetime as dt
import inspect
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Literal

import pytest
from msgspec.structs import replace

from dibs import (
    BadArguments,
    BadOption,
    BadTask,
    Bury,
    Cancelled,
    Checkpoint,
    Dibs,
    Done,
    JobInterrupted,
    MessageTooLarge,
    Released,
    Retry,
    RetryIn,
    UsageError,
    current_job,
    step,
)
from dibs.execution.run import Unwatched
from dibs.model.checkpoints import CHECKPOINT_BYTES, read_saved, with_checkpoint
from dibs.model.headers import CHECKPOINT
from dibs.model.message import now_ms, without_headers
from tests.support.running import job_of, run


@dataclass(frozen=True)
class Place:
    day: dt.date
    key: uuid.UUID
    pair: tuple[int, str]


PLACE = Place(dt.date(2026, 12, 24), uuid.UUID(int=7), (1, "é\x00"))


class Stopping(Unwatched):
    """The watch of a worker that is stopping."""

    header = None

    def save(self, header):
        self.header = header() if header else self.header
        return True


@pytest.fixture
def app():
    made = Dibs("memory://")
    yield made
    made.close()


def saved_in(message):
    return {name: bytes(data) for name, data in read_saved(message.headers).values.items()}


def test_a_retry_continues_with_the_annotated_types(app):
    def walk(*, place: Checkpoint[Place | None] = Checkpoint(None)) -> bool:
        if place.value is None:
            place.save(PLACE)
            raise ConnectionError
        return place.value == PLACE

    failed = run(app, job_of(app, walk))

    assert failed.message.attempt == 2
    assert run(app, failed.message).result == b"true"


def test_a_task_starts_over_by_saving_its_first_value(app):
    def walk(*, last: Checkpoint[int] = Checkpoint(0)) -> None:
        last.save(0)
        raise Retry

    assert saved_in(run(app, job_of(app, walk, '{"values":{"last":5}}')).message) == {"last": b"0"}


def test_a_job_gets_further_although_each_run_does_one_item(app):
    seen = []

    def walk(*, last: Checkpoint[int] = Checkpoint(0)) -> None:
        for item in range(last.value + 1, 4):
            seen.append(item)
            last.save(item)

    message, watch = job_of(app, walk), Stopping()
    while isinstance(run(app, message, watch), Released):
        message, watch = with_checkpoint(message, watch.header), Stopping()

    assert seen == [1, 2, 3]


@pytest.mark.parametrize("ending", [None, ValueError, Bury, SystemExit])
def test_a_task_that_catches_the_interruption_is_requeued_all_the_same(app, ending):
    def walk(*, last: Checkpoint[int] = Checkpoint(0)) -> None:
        with suppress(JobInterrupted):
            last.save(1)
        if ending:
            raise ending

    assert run(app, job_of(app, walk, retries=0), Stopping()) == Released()


@pytest.mark.parametrize("is_caught", [False, True])
def test_a_coroutine_is_interrupted_from_inside_a_task_group(app, is_caught):
    async def step(last):
        last.save(1)

    async def walk(*, last: Checkpoint[int] = Checkpoint(0)) -> None:
        with suppress(*[BaseExceptionGroup] * is_caught):
            async with asyncio.TaskGroup() as group:
                group.create_task(step(last))

    assert run(app, job_of(app, walk), Stopping()) == Released()


def test_a_hook_sees_the_interruption_and_that_the_job_will_run_again(app):
    seen = []

    @app.around
    @contextmanager
    def observe(job):
        try:
            yield
        except BaseException as error:
            seen.append((type(error), job.will_retry(error)))
            raise

    def walk(*, last: Checkpoint[int] = Checkpoint(0)) -> None:
        last.save(1)

    run(app, job_of(app, walk, retries=0), Stopping())

    assert seen == [(JobInterrupted, True)]


def test_a_cancel_wins_over_an_interruption(app):
    watch = Stopping()

    def walk(*, last: Checkpoint[int] = Checkpoint(0)) -> None:
        watch.is_cancelled = True
        last.save(1)

    assert isinstance(run(app, job_of(app, walk), watch), Cancelled)


def test_a_job_that_could_not_start_again_is_not_interrupted(app, monkeypatch):
    def walk(*, last: Checkpoint[int] = Checkpoint(0)) -> None:
        last.save(1)

    monkeypatch.setattr("dibs.execution.checkpoints.now_ms", lambda: now_ms() + 7_200_000)

    assert isinstance(run(app, job_of(app, walk, expires=3600), Stopping()), Done)


def test_threads_save_their_own_checkpoints_in_any_order(app):
    def walk(*, left: Checkpoint[int] = Checkpoint(0), right: Checkpoint[int] = Checkpoint(0)) -> None:
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(lambda each: [each.save(item) for item in range(1, 501)], (left, right)))
        raise Retry

    again = run(app, job_of(app, walk)).message

    assert saved_in(again) == {"left": b"500", "right": b"500"}
    assert read_saved(again.headers).count == 1000


def test_a_renamed_checkpoint_starts_over_and_its_old_value_is_dropped(app):
    def walk(*, position: Checkpoint[int] = Checkpoint(0)) -> None:
        position.save(position.value + 1)
        raise Retry

    assert saved_in(run(app, job_of(app, walk, '{"values":{"last":5}}')).message) == {"position": b"1"}


def test_a_value_that_no_longer_fits_its_annotation_buries_the_job(app):
    def walk(*, last: Checkpoint[int] = Checkpoint(0)) -> None: ...

    dead = run(app, job_of(app, walk, '{"values":{"last":"page-2"}}'))

    assert dead.reason == "bad-arguments"
    assert "Parameter 'last'" in dead.error


@pytest.mark.parametrize("header", ["", "[1", '{"count":"x"}', 7, None, b"\xff"])
def test_an_invalid_header_counts_as_empty(app, header):
    def walk(*, last: Checkpoint[int] = Checkpoint(3)) -> int:
        return last.value

    assert run(app, with_checkpoint(job_of(app, walk), header)).result == b"3"


@pytest.mark.parametrize(
    ("value", "error"),
    [(None, BadArguments), (7, BadArguments), (object(), BadArguments), ("x" * CHECKPOINT_BYTES, MessageTooLarge)],
    ids=["none", "number", "object", "large"],
)
def test_a_refused_value_leaves_the_earlier_one(app, value, error):
    def walk(*, page: Checkpoint[str] = Checkpoint("")) -> None:
        page.save("a")
        with pytest.raises(error, match="'page'"):
            page.save(value)
        raise Retry(page.value)

    again = run(app, job_of(app, walk)).message

    assert saved_in(again) == {"page": b'"a"'}
    assert "Retry: a" in again.error


def test_the_error_of_a_large_checkpoint_names_steps_and_they_keep_the_value(app):
    text = "x" * CHECKPOINT_BYTES

    def walk(*, page: Checkpoint[str] = Checkpoint("")) -> None:
        page.save(text)

    @step(name="fetch")
    def fetch() -> str:
        return text

    assert "@dibs.step" in run(app, job_of(app, walk)).message.error
    job = app.task(name="stepping")(lambda: len(fetch())).enqueue()
    app.drain()
    assert job.info().steps[0].result_bytes == CHECKPOINT_BYTES + 2


def test_a_job_from_an_old_producer_is_requeued_once(app):
    def walk(*, last: Checkpoint[int] = Checkpoint(0)) -> None: ...

    requeued = run(app, without_headers(job_of(app, walk), CHECKPOINT))

    assert requeued == RetryIn(0, replace(requeued.message, attempt=1))
    assert isinstance(run(app, requeued.message), Done)


def test_arguments_and_headers_do_not_show_checkpoints(app):
    def walk(shop: int = 7, *, last: Checkpoint[int] = Checkpoint(0)) -> list:
        return [current_job().arguments, current_job().headers]

    assert run(app, job_of(app, walk)).result == b'[{"shop":7},{}]'
    with pytest.raises(BadOption, match="not a parameter"):
        job_of(app, walk, unique="last")


def test_runs_and_direct_calls_share_no_value(app):
    def walk(*, seen: Checkpoint[list[int]] = Checkpoint([])) -> list[int]:
        seen.value.append(1)
        seen.save(seen.value)
        return seen.value

    message, task = job_of(app, walk), app.get_task("walk")

    assert [run(app, message).result, run(app, message).result] == [b"[1]", b"[1]"]
    assert [task(), task(), task(seen=Checkpoint([5]))] == [[1], [1], [5, 1]]


def test_a_direct_call_of_a_coroutine_gets_fresh_checkpoints(app):
    @app.task(name="walk")
    async def walk(*, last: Checkpoint[int] = Checkpoint(0)) -> int:
        last.save(last.value + 1)
        return last.value

    assert [asyncio.run(walk()), asyncio.run(walk())] == [1, 1]


def test_the_undecorated_function_cannot_change_the_default(app):
    @app.task(name="walk")
    def walk(*, last: Checkpoint[int] = Checkpoint(0)) -> None:
        last.save(1)

    with pytest.raises(UsageError, match="default"):
        walk.function()
    assert inspect.signature(walk).parameters["last"].default.value == 0


def test_enqueue_refuses_an_argument_for_a_checkpoint(app):
    @app.task(name="walk")
    def walk(*, last: Checkpoint[int] = Checkpoint(0), **others: int) -> None: ...

    with pytest.raises(BadArguments, match="is a checkpoint"):
        walk.enqueue(last=5)


def positional(last: Checkpoint[int] = Checkpoint(0)) -> None: ...
def without_default(*, last: Checkpoint[int] = 0) -> None: ...
def misannotated(*, last: int = Checkpoint(0)) -> None: ...


@pytest.mark.parametrize(
    ("function", "advice"),
    [(positional, "keyword-only"), (without_default, "needs a default"), (misannotated, "must be annotated")],
)
def test_a_wrong_declaration_names_its_cause(app, function, advice):
    with pytest.raises(BadTask, match=advice):
        app.task(function).signature.resolve()


@pytest.mark.parametrize(
    ("hint", "fitting", "misfit"),
    [
        (tuple[str, int], ("a", 1), (None, 2)),
        (list[int], [], ["one"]),
        (dict[str, int], {"a": 1}, {"a": None}),
        (Place, PLACE, Place(PLACE.day, None, PLACE.pair)),
        (Literal["first", "second"], "first", "third"),
    ],
)
def test_each_save_refuses_a_value_that_could_not_be_restored(app, hint, fitting, misfit):
    def walk(*, last: Checkpoint[hint | None] = Checkpoint(None)) -> None:
        if last.value is None:
            last.save(fitting)
            with pytest.raises(BadArguments, match="'last'"):
                last.save(misfit)
            raise Retry
        assert last.value == fitting

    retried = run(app, job_of(app, walk))

    assert isinstance(run(app, retried.message), Done)


@dataclass(frozen=True)
class Cursor:
    cursor: int = 0
    count: int = 0


@pytest.mark.parametrize(
    ("values", "is_private", "named"),
    [
        ('{"places": [{"page": 6, "count": 6}]}', False, None),
        ('{"places": [], "total": 6}', False, "total"),
        ('{"places": [{"count": 6}]}', False, None),
    ],
    ids=["field that 0.7.0 saved", "checkpoint", "added field"],
)
def test_a_run_warns_if_the_code_has_dropped_a_checkpoint(app, caplog, values, is_private, named):
    def walk(*, places: Checkpoint[list[Cursor]] = Checkpoint([])) -> None: ...

    message = job_of(app, walk, f'{{"values": {values}}}', private=is_private)

    assert isinstance(run(app, message), Done)
    expected = [f"Job {message.id} of task walk continues without its saved {named}"] if named else []
    assert [text.partition(", which")[0] for text in caplog.messages] == expected


@pytest.mark.parametrize(("hint", "stored"), [(dict[float, int], '{"19": 1}'), (set[int], "[1, 1, 2]")])
def test_a_value_that_is_only_written_in_another_form_gets_no_warning(app, caplog, hint, stored):
    def walk(*, seen: Checkpoint[hint | None] = Checkpoint(None)) -> None: ...

    outcome = run(app, job_of(app, walk, f'{{"values": {{"seen": {stored}}}}}'))

    assert (type(outcome), caplog.messages) == (Done, [])
