"""`max_result_bytes`, and the outputs that cannot be kept, on every broker."""

import pytest
from msgspec.structs import replace

from dibs import (
    Backoff,
    BadOption,
    Dead,
    Dibs,
    Done,
    Ended,
    JobFailed,
    Limit,
    ResultNotKept,
    Unique,
    current_job,
    step,
)
from dibs.brokers.sqlite.consumer.low_space import without_result
from dibs.brokers.tables import queries
from dibs.model.headers import NEEDED
from dibs.model.message import Delivery
from tests.conformance.flowing import Mill
from tests.support.waiting import TIMEOUT, until
from tests.support.waiting import job as message

MIB = 1024 * 1024


@pytest.fixture
def mill(app):
    mill = Mill(app)
    mill.measure = app.task(name="measure")(lambda value: len(value))  # noqa: PLW0108
    return mill


def texts(mill, **options):
    """Declare a task whose result has so many bytes of JSON."""

    @mill.app.task(name="text", **options)
    def text(size: int) -> str:
        mill.runs.append(("text", size))
        return "x" * (size - 2)

    return text


def allow(task, most_bytes):
    """Do as a deployment that changes the option."""
    task.policy = replace(task.policy, max_result_bytes=most_bytes)


def test_the_largest_result_reaches_the_caller_and_the_next_job(mill):
    call = texts(mill).prepare(15 * MIB)

    assert mill.result(mill.measure.enqueue(call.output)) == 15 * MIB - 2
    assert len(mill.app.job(call.id).result(TIMEOUT)) == 15 * MIB - 2


def test_a_cleanup_runs_although_the_results_of_its_inputs_do_not_fit(mill):
    @mill.app.task(name="clean_up")
    def clean_up(ends: list[Ended[str]], small: str) -> list[str]:
        with pytest.raises(ResultNotKept, match="bytes together"):
            ends[0].result()
        return [*(end.status for end in ends), small]

    text = texts(mill)
    job = clean_up.enqueue([text.prepare(8 * MIB).ended for _ in range(3)], text.prepare(3).output)

    assert mill.result(job) == ["done", "done", "done", "x"]


def test_only_the_whole_record_has_a_large_result(mill, monkeypatch):
    job = texts(mill).enqueue(2 * MIB)
    mill.drain("done", job)
    ledger = mill.app.broker.ledger

    assert [len(each.result) for each in (job.info(), *job.watch())] == [2 * MIB] * 2
    assert job.info().note is None
    for shown in (ledger.job(job.id), ledger.find([job.id])[job.id]):
        assert (shown.result, "2,097,152 bytes" in shown.note) == (None, True)
    monkeypatch.delattr(queries, "_with_details")
    assert (job.status(), mill.app.jobs().jobs[0].result) == ("done", None)


def test_a_result_that_is_too_large_makes_a_dead_letter_without_a_retry(mill):
    job = texts(mill, max_result_bytes=100).enqueue(101)

    mill.drain("dead", job)

    with pytest.raises(JobFailed, match=r"101 bytes of JSON; the limit is 100\. Raise the task's max_result_bytes"):
        job.result(TIMEOUT)
    assert mill.ran("text") == [101]


def test_a_result_that_is_not_kept_and_that_no_job_takes_may_have_any_size(mill):
    text = texts(mill, max_result_bytes=100, keep=0)
    awaited, ended = text.prepare(101), text.prepare(101)

    assert mill.result(mill.finish.using(after=[awaited, ended]).enqueue([ended.ended])) == ["done"]


def test_the_producer_of_a_needed_result_is_the_dead_letter_and_its_replay_continues_the_flow(mill):
    text = texts(mill, max_result_bytes=MIB)
    call = text.prepare(MIB + 1)
    job = mill.measure.enqueue({"text": call.output})

    mill.drain("dead", call, job)
    until(lambda: mill.app.drain() is not None and mill.deaths == [call.id])
    with pytest.raises(JobFailed, match=r"cannot be stored.*max_result_bytes"):
        job.result(TIMEOUT)
    assert [(each.id, each.reason) for each in mill.letters()] == [(call.id, "failed")]
    allow(text, 2 * MIB)
    mill.replay(1)

    assert (mill.result(job), len(mill.ran("text"))) == (1, 2)


def test_a_needed_result_without_json_is_a_dead_letter_too(mill):
    results = [[1.0], [object()]]
    call = mill.app.task(name="vector")(lambda: results.pop()).prepare()  # noqa: PLW0108
    job = mill.measure.enqueue(call.output)

    mill.drain("dead", call, job)
    assert "result[0]" in mill.has("dead", call).error
    mill.replay(1)

    assert mill.result(job) == 1


def test_a_fan_out_keeps_as_much_as_its_own_task_allows(mill):
    text = texts(mill)
    kept = mill.returning([text.prepare(MIB).output, text.prepare(MIB).output], max_result_bytes=3 * MIB).enqueue()
    unkept = mill.returning([text.prepare(100).output], name="small", max_result_bytes=100).enqueue()

    assert [len(each) for each in mill.result(kept)] == [MIB - 2] * 2
    mill.drain("dead", unkept)
    assert "max_result_bytes" in mill.has("dead", unkept).error


def test_the_child_of_a_needed_fan_out_is_the_dead_letter(mill):
    text = texts(mill, max_result_bytes=100)
    child = text.prepare(101)
    inner = mill.returning(child.output, name="inner").prepare()
    job = mill.measure.enqueue(mill.returning(inner.output).prepare().output)

    mill.drain("dead", child, job)
    allow(text, 200)
    mill.replay(1)

    assert mill.result(job) == 99


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"on_crash": "bury", "on_lost": "stop"},
        {"unique": Unique(by="key", covers_children=True), "limit": Limit("one", running=1, covers_children=True)},
    ],
    ids=["plain", "marks", "covering"],
)
def test_a_needed_fan_out_that_is_too_large_is_the_dead_letter_and_no_child_runs_again(mill, options):
    text = texts(mill)
    parent = mill.returning([text.prepare(60).output, text.prepare(60).output], max_result_bytes=100, **options)
    call = parent.prepare()
    job = mill.measure.enqueue(call.output)

    mill.drain("dead", call, job)
    assert "the limit is 100." in mill.has("dead", call).error
    assert mill.result(parent.enqueue(1)) is None  # its keys are free
    allow(parent, 200)
    mill.replay(1)

    assert (mill.result(job), mill.ran("text")) == (2, [60, 60])


def test_a_step_may_return_as_much_as_its_task(mill):
    @step(name="write")
    def write() -> str:
        mill.runs.append(("write", None))
        return "x" * 2 * MIB

    @mill.app.task(name="writing", max_result_bytes=MIB, backoff=Backoff(first=0))
    def writing() -> int:
        return len(write()) // (current_job().attempt - 1)  # the first attempt fails after the step

    job = writing.enqueue()
    mill.drain("dead", job)
    assert "Raise the task's max_result_bytes" in mill.has("dead", job).error
    allow(writing, 3 * MIB)
    mill.replay(1)

    assert (mill.result(job), len(mill.ran("write"))) == (2 * MIB, 2)


@pytest.mark.parametrize("most", [0, 15, 15 * MIB + 1, None, 2e6, "2 MB"])
def test_an_invalid_limit_is_refused(most):
    with pytest.raises(BadOption, match="max_result_bytes="):
        Dibs("memory://", defaults={"max_result_bytes": most})


def test_a_needed_result_that_finds_no_room_on_the_disk_is_a_dead_letter(caplog):
    kinds = [{"keep": 0}, {"keep": 0, "headers": {NEEDED: True}}, {}]
    held = [Delivery(message=message("a", **fields), receipt=1) for fields in kinds]

    assert [type(without_result(each, Done(b"1" * 5000))) for each in held] == [Done, Dead, Dead]
    assert without_result(held[2], Done(b"1")) == Done(b"1")
    assert f"job set aside reason=failed job={held[1].message.id}" in caplog.text
