"""What hooks see of a call: its id, its arguments and its result."""

import datetime as dt
import functools
import sqlite3
from contextlib import closing, contextmanager

import pytest

from dibs import BadTask, Dibs, Every, TaskOptions, current_job
from dibs.model.message import Message
from tests.docs.reader import DOCS, blocks

DAY = dt.date(2026, 1, 2)


@pytest.fixture
def app():
    return Dibs("memory://", defaults=TaskOptions(retries=0))


@pytest.fixture
def calls(app):
    seen = []
    app.on_enqueue(lambda headers, call: seen.append(call))
    return seen


@pytest.fixture
def runs(app):
    seen = []

    @app.around
    @contextmanager
    def note(job):
        before = job.result
        try:
            yield
        finally:
            seen.append((job.arguments, before, job.result))

    return seen


@pytest.mark.parametrize("is_async", [False, True])
def test_hooks_see_the_arguments_as_the_task_gets_them_and_its_result(app, calls, runs, is_async):
    def work(day: dt.date, items: list, /, *more: int, size: int = 3, **others):
        items.clear()
        return day

    @functools.wraps(work)
    async def awork(*args, **kwargs):
        return work(*args, **kwargs)

    job = app.task(name="work", private=True)(awork if is_async else work).using(priority=1).enqueue(DAY, [7], 8, x=9)
    calls[0].arguments["items"].append("changed")
    app.drain()

    expected = {"day": DAY, "items": [7], "more": (8,), "size": 3, "others": {"x": 9}}
    assert [(each.id, each.task, each.queue, each.arguments) for each in calls] == [
        (job.id, "work", "default", expected)
    ]
    assert runs == [(expected, None, DAY)]
    assert repr(calls[0]) == f"JobCall(id={job.id!r}, task='work', queue='default')"


def test_a_failed_run_has_no_result_and_a_raw_message_no_arguments(app, runs):
    app.consumer("plain", retries=0)(lambda message: 1 / 0)

    app.send("plain", b"\xff")
    app.drain()

    assert runs == [({}, None, None)]


def test_only_a_hook_that_requires_the_call_gets_it(app):
    seen = []
    app.on_enqueue(lambda headers, extra="default": seen.append(extra))
    app.on_enqueue(lambda *given: seen.append(len(given)))
    app.on_enqueue(functools.partial(lambda first, headers, call: seen.append(call.task), 1))

    app.task(name="work")(lambda: None).enqueue()

    assert seen == ["default", 1, "work"]
    with pytest.raises(BadTask, match="a second: the JobCall"):
        app.on_enqueue(lambda headers, call, third: None)


def test_the_error_of_a_hook_with_the_call_names_it(app):
    @app.on_enqueue
    def broken(headers, call):
        raise KeyError

    with pytest.raises(KeyError, match=r"on_enqueue hook \S+broken"):
        app.task(name="work")(lambda: None).enqueue()


def test_arguments_are_decoded_only_when_they_are_read(app, calls, monkeypatch):
    reads = []
    monkeypatch.setattr("dibs.current.read_arguments", lambda message, _: reads.append(message.id))
    app.around(contextmanager(lambda job: (yield)))
    work = app.task(name="work")(lambda reads: reads and current_job().arguments)

    _, reading = work.enqueue(False), work.enqueue(True)
    app.drain()

    assert (len(calls), reads) == (2, [reading.id])


def test_a_flow_shows_its_inputs_once_they_are_known(app, calls, runs):
    add = app.task(name="add")(lambda values, extra=0: sum(values) + extra)
    split = app.task(name="split")(lambda: add.prepare([add.prepare([1, 2]).output], 4).output)

    job = split.enqueue()
    app.drain()

    assert [call.arguments for call in calls] == [{}, {"values": [1, 2], "extra": 0}, {"values": ..., "extra": 4}]
    assert (runs[-1], len(runs), job.result()) == (({"values": [3], "extra": 4}, None, 7), 3, 7)


def test_a_call_of_another_app_has_no_parameter_names(app, calls):
    app.queue("default")
    foreign = Dibs("memory://").task(name="work")(lambda day, *, size: None)

    app.enqueue_many([foreign.prepare("monday", size=1)])

    assert calls[0].arguments == {"args": ("monday",), "kwargs": {"size": 1}}


def test_a_schedule_has_no_id_and_a_merged_call_its_own(app, calls):
    work = app.task(name="work", unique=True)(lambda number: None)

    app.schedules.put("often", Every(hours=1), work.prepare(1))
    first, second = work.enqueue(2), work.enqueue(2)

    assert (calls[0].id, calls[0].arguments) == (None, {"number": 1})
    assert calls[1].id == first.id == second.id != calls[2].id


def test_the_recipe_follows_retries_deaths_replays_and_foreign_jobs(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DIBS_URL", "memory://")
    recipe = {"__name__": "job_table"}
    exec(blocks((DOCS / "recipes" / "job-table.md").read_text())[0].code, recipe)
    app, parts = recipe["app"], [0]
    divide = app.task(name="divide", retries=0)(lambda amount: amount // parts[0])

    def table():
        app.drain()
        with closing(sqlite3.connect("shop.db")) as db:
            return {row[0]: row[1:] for row in db.execute("SELECT id, status, result, error IS NOT NULL FROM jobs")}

    divide.using(id="retried", retries=1).enqueue(1)
    divide.using(id="replayed").enqueue(6)
    app.broker.send([Message(id="expired", queue="default", task="divide", body=b"{}", expires=1)])
    before, parts[0] = table(), 2
    app.control.replay("replayed")

    assert before == {"retried": ("failed", None, 1), "replayed": ("dead", None, 1), "expired": ("dead", None, 1)}
    assert table()["replayed"] == ("done", "3", 0)
