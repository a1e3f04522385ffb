"""What a producer writes to make a flow, and what is refused. `tests/conformance` has the brokers' part."""

import asyncio
import dataclasses
import datetime as dt
import itertools
import json
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec
import pytest

from dibs import (
    BadArguments,
    BadOption,
    Bury,
    Dibs,
    Ended,
    Every,
    Header,
    JobExists,
    JobFailed,
    Limit,
    MessageTooLarge,
    ResultCancelled,
    ResultNotKept,
    UsageError,
)
from dibs.model import flows
from dibs.model.keys import read_keys


@dataclasses.dataclass
class Report:
    day: dt.date
    words: int = 0


class Page(msgspec.Struct):
    report: Report


@pytest.fixture
def app():
    with closing(Dibs("memory://")) as made:
        yield made


@pytest.fixture
def echo(app):
    return app.task(name="echo")(lambda value=None: value)


def result(app, job):
    app.drain()
    return job.result(0)


def stored(app):
    return app.jobs(limit=1000).jobs


def test_outputs_arrive_with_the_annotated_types_inside_containers(app, echo):
    seen = []

    @app.task(name="store")
    def store(report: Report, page: Page, *rest: int, days: dict[str, list[dt.date]], **others: Path) -> None:
        seen.extend([report, page, rest, days, others])

    day, words = echo.prepare("2030-01-02").output, echo.prepare(7).output
    store.enqueue(Report(day), Page(Report(day, words)), 1, words, days={"a": [day]}, at=echo.prepare("a").output)
    app.drain()

    date = dt.date(2030, 1, 2)
    assert seen == [Report(date), Page(Report(date, 7)), (1, 7), {"a": [date]}, {"at": Path("a")}]
    assert len(stored(app)) == 4


def test_text_that_looks_like_a_placeholder_stays_text(app, echo):
    first = echo.prepare(1)
    copied = json.loads(echo.prepare(first.output).message.body)["args"][0]
    texts = [copied, "dibs-input:", f"dibs-input:{first.id}", '"inputs"', {"inputs": {"jobs": []}, "result": 1}]

    assert result(app, echo.enqueue([first.output, *texts])) == [1, *texts]


@pytest.mark.parametrize(
    "use",
    [
        *(bool, str, int, float, len, list, hash, round, Path, "{}".format, "%s".__mod__, range),
        lambda value: value + 1,
        lambda value: 1 - value,
        lambda value: -value,
        lambda value: value == 1,
        lambda value: value < 1,
        lambda value: value[0],
        lambda value: 1 in value,
        lambda value: value.upper(),
        lambda value: value.result(),
        lambda value: {value: 1},
    ],
)
@pytest.mark.parametrize("name", ["output", "ended"])
def test_a_placeholder_that_is_used_as_a_value_raises_and_says_what_to_write(echo, use, name):
    with pytest.raises(
        UsageError, match=rf"echo.prepare\(...\).{name} is a placeholder.* other.enqueue\(call.output"
    ):
        use(getattr(echo.prepare(), name))


def test_a_placeholder_can_be_shown_examined_and_copied(app, echo):
    call = echo.prepare("2030-01-02")

    copied = dataclasses.asdict(Report(call.output))

    assert repr(call.output) == f"<echo.prepare(...).output of job {call.id}>"
    assert not hasattr(call.output, "model_dump")
    assert result(app, echo.enqueue(copied)) == {"day": "2030-01-02", "words": 0}


def test_given_arguments_are_checked_at_once_and_outputs_at_the_start(app, echo):
    @app.task(name="add")
    def add(first: int, second: int) -> int:
        return first + second

    with pytest.raises(BadArguments, match="'second'"):
        add.prepare(echo.prepare(1).output, "2")
    with pytest.raises(BadArguments, match="does not accept"):
        add.prepare(echo.prepare(1).output)
    with pytest.raises(JobFailed, match=r"bad-arguments.*'first'"):
        result(app, add.enqueue(echo.prepare("1").output, 2))


@pytest.mark.parametrize("bad", [iter(()), object()], ids=["iterator", "object"])
@pytest.mark.parametrize("order", [1, -1])
def test_a_value_without_a_json_form_is_refused_beside_a_placeholder(echo, bad, order):
    with pytest.raises(BadArguments, match=r"'value'.*JSON"):
        echo.prepare([echo.prepare().output, bad][::order])


def test_a_job_or_a_call_in_place_of_an_output_is_explained(app, echo):
    @app.task(name="total")
    def total(values: list[int], more: int = 0) -> int:
        return sum(values) + more

    for more in (0, echo.prepare(1).output):
        with pytest.raises(BadArguments, match="already enqueued cannot be waited for"):
            total.enqueue([echo.enqueue(1)], more)
        with pytest.raises(BadArguments, match=r"write task.prepare\(...\).output"):
            total.enqueue([echo.prepare(1)], more)


def test_a_call_in_place_of_an_output_is_explained_without_an_annotation_too(echo):
    with pytest.raises(BadArguments, match=r"write task.prepare\(...\).output"):
        echo.prepare([echo.prepare(1)])


def test_after_takes_calls_and_their_ends_and_adds_up(app, echo):
    first, second, third = (echo.prepare(number) for number in range(3))

    call = echo.using(after=first).using(after=(each for each in [second, third.ended])).using(after=None).prepare()

    assert [(each.job, each.must_succeed, each.needs_result) for each in flows.inputs_of(call.message)] == [
        (first.id, True, False),
        (second.id, True, False),
        (third.id, False, False),
    ]
    assert echo.using(after=[]).enqueue().status() == "ready"


@pytest.mark.parametrize(
    ("make", "text"),
    [
        (lambda echo: echo.enqueue(), "already enqueued"),
        (lambda echo: [echo.prepare().output], "Remove .output"),
        (lambda echo: echo, "not this Task"),
        (lambda echo: echo.prepare().id, "not this str"),
    ],
)
def test_after_refuses_other_values(echo, make, text):
    with pytest.raises(BadOption, match=text):
        echo.using(after=make(echo))


def test_an_endless_after_is_refused(echo):
    with pytest.raises(MessageTooLarge):
        echo.using(after=itertools.repeat(echo.prepare()))


def test_an_ended_gives_the_result_or_raises_as_a_job_does(app, echo):
    @app.task(name="fail", retries=0)
    def fail() -> dt.date:
        raise KeyError("x" * 1000)

    seen = []

    @app.task(name="finish")
    def finish(parts: list[Ended[dt.date | None]]) -> None:
        seen.extend(parts)

    day = dataclasses.make_dataclass("Day", [])()
    unknown, cancelled = app.task(name="unknown")(lambda: day), echo.prepare()
    calls = [echo.prepare("2030-01-02"), echo.prepare(None), fail.prepare(), unknown.prepare(), cancelled]
    finish.enqueue([call.ended for call in calls])
    app.job(cancelled.id).cancel()
    app.drain()

    assert [part.id for part in seen] == [call.id for call in calls]
    assert [part.status for part in seen] == ["done", "done", "dead", "done", "cancelled"]
    assert [seen[0].result(), seen[1].result()] == [dt.date(2030, 1, 2), None]
    with pytest.raises(JobFailed) as failure:
        seen[2].result()
    assert (failure.value.reason, failure.value.type_name, len(failure.value.traceback)) == (
        "failed",
        "KeyError",
        200,
    )
    with pytest.raises(ResultNotKept, match=r"cannot be decoded: it has a .*Day"):
        seen[3].result()
    with pytest.raises(ResultCancelled):
        seen[4].result()


@pytest.mark.parametrize("annotation", [Any, list, list[int], dict[str, Any] | None])
def test_an_ended_needs_its_annotation(app, echo, annotation):
    def finish(parts: annotation) -> None: ...

    with pytest.raises(BadArguments, match=r"'parts'.*list\[Ended\[Any\]\]"):
        app.task(name="finish")(finish).prepare([echo.prepare().ended])


def test_a_private_call_passes_on_its_status_only(app):
    @app.task(name="secret", private=True)
    def secret(fails: bool) -> str:
        if fails:
            raise Bury("hunter2")
        return "hunter2"

    @app.task(name="finish")
    def finish(parts: list[Ended[str]]) -> list[str]:
        return [part.status for part in parts]

    job = finish.using(after=secret.prepare(False)).enqueue([secret.prepare(fails).ended for fails in (False, True)])

    assert result(app, job) == ["done", "dead"]
    assert b"hunter2" not in job.info().body
    with pytest.raises(BadOption, match=r"private.*after=call"):
        _ = secret.prepare(False).output


@pytest.mark.parametrize(
    "options",
    [
        {"tags": "value"},
        {"unique": "value"},
        {"unique": True},
        {"limit": Limit("a", running=1).by("value")},
        {"fair": ("value", Header("tenant")), "tags": ("value", Header("tenant"))},
    ],
)
def test_an_output_gives_the_same_keys_and_tags_as_its_value(app, echo, options):
    task = app.task(name="keyed", **options)(lambda value: value).using(headers={"tenant": "a"}, tags={"own": 1})
    plain = task.prepare([7]).message

    job = task.enqueue([echo.prepare(7).output])
    _, requeued, _ = app.drain()

    keys = read_keys(requeued.message.headers)
    assert (keys and msgspec.structs.replace(keys, is_member=False)) == read_keys(plain.headers)
    assert (job.result(0), job.info().tags) == ([7], plain.tags | {"dibs-flow": job.id})


@pytest.mark.parametrize("options", [{"tags": "value"}, {"unique": True, "tags": "value"}, {"fair": "value"}])
@pytest.mark.parametrize("size", [1, 300])
def test_a_late_key_or_tag_costs_no_start_and_stops_no_job(app, echo, options, size):
    @app.task(name="keyed", limit=Limit("api", rate=1, per=86400), **options)
    def keyed(value: Ended[str]) -> int:
        return len(value.result())

    job = keyed.enqueue(echo.prepare("x" * size).ended)
    app.drain()

    assert job.result(0) == size


def test_a_placeholder_cannot_be_an_option_or_a_raw_message(app, echo):
    output = echo.prepare().output
    app.queue("plain")

    for options in ({"key": output}, {"tags": {"a": output}}, {"headers": {"a": output}}):
        with pytest.raises(BadOption, match="is a placeholder"):
            echo.using(**options).prepare()
    with pytest.raises(BadOption, match="is a placeholder"):
        app.send("plain", [output])


def test_a_schedule_refuses_a_call_with_inputs(app, echo):
    for call in (echo.prepare(echo.prepare().output), echo.using(after=echo.prepare()).prepare()):
        with pytest.raises(BadOption, match="Schedule a task that"):
            app.schedules.put("nightly", Every(days=1), call)


def test_keys_and_tags_come_from_the_other_arguments_and_from_hooks(app, echo):
    app.on_enqueue(lambda headers: headers.update(tenant="acme"))
    names = ("day", Header("tenant"))

    @app.task(name="keyed", unique=names, tags=names)
    def keyed(value: int, day: dt.date) -> None: ...

    first, day = echo.prepare(1), dt.date(2030, 1, 2)
    member, plain = keyed.enqueue(first.output, day=day), keyed.using(delay=60).enqueue(1, day)
    app.drain()

    assert member.info().tags == {"day": "2030-01-02", "tenant": "acme", "dibs-flow": member.id}
    assert member.info().headers == plain.info().headers == app.job(first.id).info().headers == {"tenant": "acme"}
    assert (member.status(), plain.status()) == ("done", "delayed")


def test_a_batch_is_divided_into_flows_and_plain_jobs(app, echo):
    shared, plain = echo.prepare(1), echo.prepare(2)
    left, right, other = (
        echo.prepare(shared.output),
        echo.prepare(shared.output),
        echo.prepare(echo.prepare(3).output),
    )
    calls = [left, plain, other, shared, right, left]

    jobs = app.enqueue_many(calls)

    assert [job.id for job in jobs] == [call.id for call in calls]
    assert [job.info().tags.get("dibs-flow") for job in jobs] == [right.id, None, other.id, *[right.id] * 3]
    assert (len(app.drain()), [job.result(0) for job in jobs]) == (6, [1, 2, 3, 1, 1, 1])


def test_a_merged_plain_call_beside_a_flow_leads_to_its_job(app, echo):
    unique = app.task(name="unique", unique=True)(lambda: None)
    waiting = unique.enqueue()

    merged, _ = app.enqueue_many([unique.prepare(), echo.prepare(echo.prepare().output)])

    assert merged.id == waiting.id


@pytest.mark.parametrize("is_alone", [True, False])
def test_a_call_that_is_enqueued_cannot_become_an_input(app, echo, is_alone):
    shared = echo.using(keep=0).prepare(1)
    app.enqueue_many([shared if is_alone else echo.prepare(shared.output)])
    app.drain()

    with pytest.raises(JobExists, match=r"together, with app.enqueue_many") as caught:
        echo.enqueue(shared.output)

    assert (caught.value.ids, app.drain()) == ((shared.id,), [])


def test_two_calls_with_one_id_are_refused(app, echo):
    named = echo.using(id="same")

    with pytest.raises(BadOption, match="'same'"):
        echo.enqueue([named.prepare(1).output, named.prepare(2).output])
    with pytest.raises(BadOption, match="'same'"):
        named.enqueue(named.prepare().output)
    assert stored(app) == []


def test_a_chain_of_10000_steps_needs_no_recursion(app, echo):
    step = first = echo.prepare()
    for _ in range(9_999):
        step = echo.prepare(step.output)

    (job,) = app.enqueue_many([step])
    del step

    assert (app.job(first.id).status(), job.status()) == ("ready", "pending")


def test_a_flow_with_too_many_jobs_is_refused_before_any_hook(app, echo, monkeypatch):
    monkeypatch.setattr(flows, "MOST_JOBS", 3)
    calls = []
    app.on_enqueue(calls.append)

    with pytest.raises(MessageTooLarge, match="pages or levels"):
        echo.enqueue([echo.prepare().output for _ in range(4)])

    assert (calls, stored(app)) == ([], [])
    assert len(app.enqueue_many([echo.prepare([echo.prepare().output for _ in range(3)]) for _ in range(2)])) == 2


def test_the_async_forms_take_flows(app, echo):
    async def enqueue_and_wait():
        job = await echo.aenqueue(echo.prepare(7).output)
        status = await job.astatus()
        app.drain()
        return status, await job.aresult(60)

    assert asyncio.run(enqueue_and_wait()) == ("pending", 7)


def test_a_flow_follows_the_callers_transaction_and_can_be_repeated_after_a_rollback(tmp_path):
    path = tmp_path / "shop.db"
    with closing(Dibs(f"sqlite:///{path}?share=1")) as app, closing(sqlite3.connect(path)) as connection:
        echo = app.task(name="echo")(lambda value: value)
        first = echo.prepare(7)
        assert stored(app) == []

        app.enqueue_in(connection, [echo.prepare(first.output)])
        connection.rollback()
        assert stored(app) == []
        (job,) = app.enqueue_in(connection, [echo.prepare(first.output)])
        connection.commit()

        assert result(app, job) == 7


def test_celerys_names_lead_to_flows(app, echo):
    with pytest.raises(AttributeError, match=r"other.enqueue\(call.output\)"):
        echo.s(1)
    with pytest.raises(AttributeError, match="a list of outputs"):
        app.chord([])
    with pytest.raises(TypeError, match=r"using\(after="):
        echo.using(depends_on=1)


def test_a_call_of_another_namespace_cannot_be_an_input(app, echo):
    with closing(Dibs("memory://", namespace="billing")) as billing:
        call = billing.task(name="echo")(lambda: None).prepare()
    job = app.task(name="split", retries=0)(lambda: call.output).enqueue()

    with pytest.raises(BadOption, match="namespace 'billing'"):
        echo.enqueue([call.output])
    with pytest.raises(BadOption, match="namespace 'billing'"):
        echo.using(after=call).enqueue()
    with pytest.raises(JobFailed, match="namespace 'billing'"):
        result(app, job)
    assert len(stored(app)) == 1
