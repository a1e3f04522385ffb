"""Steps through the public calls, in a sandbox. The numbered tests are small, natural programs that paid twice."""

import asyncio
import contextvars
import dataclasses
import datetime as dt
import functools
import itertools
import logging
import pickle
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pydantic
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import dibs
from dibs import (
    AccessRefused,
    BadName,
    BadOption,
    BadTask,
    BrokerUnavailable,
    Checkpoint,
    Dibs,
    JobInterrupted,
    Secret,
    Snooze,
    Unique,
    UsageError,
    current_job,
    step,
)
from dibs.brokers.tables.ledger.reports import TableLedger
from dibs.execution import steps as running
from dibs.model import journal_writer
from dibs.model.backoff import Backoff
from dibs.testing import Sandbox
from tests.support.secret_keys import NEW
from tests.support.steps import CALLS, again, caught, paid
from tests.support.streams import HOUR, WORDS, Follower, read, run


@pytest.fixture(autouse=True)
def _no_calls():
    CALLS.clear()


@pytest.fixture
def sandbox():
    with Sandbox(failures="ignore") as made:
        yield made


@pytest.fixture
def app(sandbox):
    with closing(Dibs("memory://")) as made:
        yield made


@dataclasses.dataclass
class Charge:
    cents: int


@dataclasses.dataclass
class Refund:
    cents: int


class Reply(pydantic.BaseModel):
    at: dt.date
    charges: list[Charge]


def names(job):
    return [each.name for each in job.info().steps]


def error_of(app, function, **options):
    return run(app, function, **options).info().error


def test_a_later_run_gets_the_saved_results_in_any_order_and_calls_only_new_steps(app):
    job = run(app, lambda: again(lambda: [paid("c"), paid("b"), paid("a")]) if paid("a") and paid("b") else None)

    assert (job.result(0), CALLS) == (["c3", "b4", "a5"], list("abcba"))
    assert read(job) == list("abcba")


def test_results_are_found_by_their_arguments_not_by_their_position(app):
    def task():
        order = "ab" if current_job().snoozes else "ba"
        return again(lambda: results) if (results := {each: paid(each) for each in order}) else None

    job = run(app, task)

    assert (job.result(0), read(job)) == ({"a": "a2", "b": "b1"}, ["a", "b"])


def test_outside_a_job_a_step_is_a_plain_call():
    @step
    async def same(value: object) -> int:
        return value

    client = object()

    assert (paid("a"), paid("a"), asyncio.run(same(client))) == ("a1", "a2", client)
    assert (paid.__name__, "step" in dibs.__all__) == ("paid", False)


def test_the_first_run_gets_the_same_restored_value_as_a_later_one(app):
    seen = []

    @step
    async def ask() -> Reply:
        return {"at": "2027-01-05", "charges": [{"cents": 5}]}

    async def task():
        seen.append(await ask())
        again()

    run(app, task)

    assert seen == [Reply(at=dt.date(2027, 1, 5), charges=[Charge(5)])] * 2


def test_a_job_lists_its_steps_with_their_times_and_sizes(app, sandbox):
    start = sandbox.now

    @step(name="slow")
    def slow() -> str:
        sandbox.now += dt.timedelta(seconds=90)
        return "é"

    job = run(app, lambda: [slow(), paid("a"), again()])
    first, second = job.info().steps

    assert (first.name, first.result_bytes, second.name) == ("slow", 4, "paid")
    assert 90 <= (first.ended_at - first.started_at).total_seconds() <= (second.ended_at - start).total_seconds() + 1
    assert list(job.watch())[-1].steps == [first, second]
    assert app.jobs().jobs[0].steps == []
    assert pickle.loads(pickle.dumps(job.info())) == job.info()


def test_1_a_step_in_a_task_with_a_checkpoint_is_refused(app):
    def task(*, month: Checkpoint[int] = Checkpoint(0)):
        paid("a")

    assert "Remove the checkpoint" in error_of(app, task)
    assert CALLS == []


def test_1_equal_calls_are_counted_so_twelve_months_are_charged_twelve_times(app, sandbox):
    def task():
        for month in range(12):
            paid("month")
            if month >= current_job().snoozes:
                raise Snooze(HOUR)

    job = run(app, task)
    sandbox.advance(13 * HOUR)

    assert (job.status(), len(CALLS), len(job.info().steps)) == ("done", 12, 12)


def test_1_a_full_journal_says_to_return_an_address(app, monkeypatch):
    monkeypatch.setattr(journal_writer, "JOURNAL_BYTES", 50_000)

    @step
    def page(number: int) -> str:
        return "x" * 8000

    error = error_of(app, lambda: [caught(page, number) for number in range(10)], retries=3)

    assert "64 MiB" in error
    assert "return its address" in error


def test_2_a_failed_call_is_not_counted(app):
    @step
    def card() -> str:
        CALLS.append("card")
        if len(CALLS) < 3:
            raise ConnectionError
        return "charged"

    def task():
        while caught(card) == "caught":
            pass
        again()

    assert (run(app, task).status(), len(CALLS)) == ("done", 3)


@pytest.mark.parametrize("case", ["caught error", "bury", "expired"])
def test_2_a_job_that_cannot_continue_safely_is_not_handed_over(app, sandbox, case):
    sandbox.interrupts, runs = True, []

    @step
    def card() -> None:
        raise ConnectionError

    def task():
        runs.append(case == "caught error" and caught(card))
        sandbox.now += dt.timedelta(seconds=700)
        return [paid("wallet"), paid("mail")]

    options = {"bury": {"on_crash": "bury"}, "expired": {"expires": 600}}.get(case, {})

    assert (run(app, task, **options).result(0), len(runs)) == (["wallet1", "mail2"], 1)


@step(name="apaid")
async def apaid(what: str, turns: int = 0) -> str:
    for _ in range(turns):
        await asyncio.sleep(0)
    if what == "fails":
        raise ConnectionError
    return paid(what)


async def in_task_group(*calls):
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(call) for call in calls]
    return [task.result() for task in tasks]


@pytest.mark.parametrize(
    "gather", [asyncio.gather, functools.partial(asyncio.gather, return_exceptions=True), in_task_group]
)
def test_3_a_handover_lets_parallel_steps_finish_and_cannot_be_caught(app, sandbox, gather):
    sandbox.interrupts, published = True, []

    async def task():
        pages = await gather(*(apaid(page, 1 + 30 * place) for place, page in enumerate("abc")))
        published.append(await apaid(str(pages)))

    run(app, task)

    assert published == ["['a1', 'b2', 'c3']4"]


def test_3_a_task_that_catches_the_handover_gets_no_further_step_and_is_not_done(app, sandbox):
    sandbox.interrupts = True

    def task():
        results = []
        for what in "ab":
            with suppress(JobInterrupted):
                results.append(paid(what))
        return results

    assert (run(app, task).result(0), CALLS) == (["a1", "b2"], ["a", "b"])


def test_3_one_failed_step_does_not_lose_its_siblings(app):
    async def branch():
        await apaid("b", 50)
        await apaid("too late" if current_job().attempt == 1 else "c")

    async def task():
        await asyncio.gather(apaid("fails" if current_job().attempt == 1 else "a"), branch())

    job = run(app, task, retries=1, backoff=Backoff(first=0.001, limit=0.001))
    app.control.retry(all=True)
    app.drain()

    assert (job.status(), sorted(CALLS)) == ("done", ["a", "b", "c"])


def test_a_failed_run_waits_for_a_step_on_a_thread_but_not_for_ever(app, monkeypatch):
    began, may_end = threading.Event(), threading.Event()

    @step(name="slow")
    def slow() -> None:
        began.set()
        may_end.wait()

    def task():
        began.clear()
        pool.submit(contextvars.copy_context().run, slow)
        began.wait()
        raise ConnectionError

    def delays(self, started, original=running.RunSteps._delays):
        for delay in original(self, started):
            may_end.set()
            yield delay

    with ThreadPoolExecutor() as pool:
        with monkeypatch.context() as patch:
            patch.setattr(running, "_PATIENCE", 0.0)
            abandoned = run(app, task)
        monkeypatch.setattr(running.RunSteps, "_delays", delays)
        awaited = run(app, task)

    assert (names(abandoned), names(awaited)) == ([], ["slow"])


def test_parallel_equal_calls_keep_their_places_although_they_end_in_another_order(app):
    seen = []

    @step(by="question")
    async def sample(question: str, turns: int) -> str:
        return await apaid(question, turns)

    async def task():
        seen.append(await asyncio.gather(sample("q", 9), sample("q", 0)))
        again()

    run(app, task)

    assert seen == [["q2", "q1"]] * 2


def test_4_a_nested_step_is_a_plain_call_whose_items_belong_to_the_outer_one(app):
    @step(name="outer")
    def outer(amount: int) -> str:
        return paid("inner")

    job = run(app, lambda: [outer(5), again(), outer(5000), paid("inner")])

    assert job.result(0) == ["inner1", None, "inner2", "inner3"]
    assert (names(job), read(job)) == (["outer", "outer", "paid"], ["inner"] * 3)


def test_an_eager_job_inside_a_step_has_steps_of_its_own(app, sandbox):
    sandbox.eager = True
    child = app.task(name="child")(lambda: paid("a"))
    outer = step(name="outer")(functools.wraps(paid.__wrapped__)(lambda what: child.enqueue().id))

    job = app.task(name="parent")(lambda: outer("x")).enqueue()

    assert (names(app.job(job.result(0))), read(job)) == (["paid"], [])


@pytest.mark.parametrize(
    ("unique", "calls"),
    [(True, 2), (Unique(by=(), debounce=1), 2), (Unique(by=(), while_running="skip"), 1)],
    ids=["merge", "debounce", "skip"],
)
def test_5_a_merged_call_that_starts_a_job_over_discards_its_steps(app, sandbox, unique, calls):
    @app.task(name="refresh", unique=unique)
    def refresh():
        result = paid("price")
        if not current_job().snoozes and len(CALLS) < calls + (calls == 1):
            raise Snooze(HOUR)
        return result

    job = refresh.enqueue()
    sandbox.advance(2)
    refresh.enqueue()
    sandbox.advance(2 * HOUR)

    assert (job.result(0), names(job), read(job)) == (f"price{calls}", ["paid"], ["price"])


def test_a_new_job_with_an_old_id_has_no_steps(app):
    @step
    def silent(what: str) -> str:
        return CALLS.append(what) or what

    task = app.task(name="task", keep=0)(lambda: again(silent("a").upper))

    for _ in range(2):
        task.using(id="same").enqueue()
        app.drain()

    assert CALLS == ["a", "a"]


def test_6_a_thread_needs_the_context_of_its_job(app):
    def task(has_context):
        with ThreadPoolExecutor() as pool:
            calls = [(contextvars.copy_context().run, paid, str(page))[not has_context :] for page in range(8)]
            for future in [pool.submit(*call) for call in calls]:
                future.result()
        again()

    assert "copy_context().run" in run(app, task, False).info().error
    assert (len(read(run(app, task, True))), len(CALLS)) == (8, 8)


def test_a_step_after_the_end_of_its_run_is_refused(app):
    contexts = []
    run(app, lambda: contexts.append(contextvars.copy_context()))

    with pytest.raises(UsageError, match="after its job's run had ended"):
        contexts[0].run(paid, "a")


def test_a_consumer_has_no_steps(app):
    app.consumer("raw", retries=0)(lambda message: paid("a"))
    app.send("raw", b"")

    assert "Enqueue a task there" in app.drain()[0].error


def test_8_defaults_and_keywords_do_not_change_a_call_but_classes_do(app):
    @step(by=("change", "times"))
    def book(client, change: Charge | Refund | dict, times: int = 2) -> str:
        return paid(type(change).__name__)

    def task():
        if current_job().snoozes:
            return [
                book(object(), Refund(5), 2),
                book(times=2, client=0, change=Charge(5)),
                book(0, {"b": 1, "a": 2}),
            ]
        return [book(object(), Charge(5)), book(0, Refund(5)), book(0, {"a": 2, "b": 1}), again()]

    assert run(app, task).result(0) == ["Refund2", "Charge1", "dict3"]


def test_8_private_attributes_and_infinities_tell_calls_apart(app):
    class Tenant(pydantic.BaseModel):
        _name: str = ""

    @step
    def ask(value: object) -> str:
        return paid("answer")

    values = [Tenant(), Tenant(), None, float("inf"), -float("inf")]
    values[1]._name = "other"

    def task():
        return [ask(value) for value in (values if current_job().snoozes else values[::-1])], again()

    assert run(app, task).result(0)[0] == [f"answer{number}" for number in (5, 4, 3, 2, 1)]


def test_a_step_that_changes_its_argument_is_refused_and_a_copy_is_no_change(app):
    @step
    def ask(messages: list[str]) -> list[str]:
        messages.append(paid("a"))
        return messages

    @step
    def ask_copy(messages: list[str]) -> list[str]:
        return [*messages, paid("b")]

    job = run(app, lambda: caught(ask, []), retries=3)

    assert (job.status(), "has changed during the call" in job.info().error) == ("dead", True)
    assert run(app, lambda: again(ask_copy(ask_copy([])).copy)).result(0) == ["b2", "b3"]


class Client:
    def ask(self, question: str) -> str: ...


def unannotated(): ...


def generator() -> int:
    yield 1


async def coroutine() -> int: ...


@pytest.mark.parametrize(
    ("declare", "kind", "words"),
    [
        (lambda: step(Client.ask), BadTask, "is a method"),
        (lambda: step(Client().ask, by="question"), BadTask, "is a method"),
        (lambda: step(unannotated), BadTask, "needs a return annotation"),
        (lambda: step(generator), BadTask, "is a generator"),
        (lambda: step(functools.partial(coroutine)), BadTask, "not a function"),
        (lambda: step("ask"), BadTask, r"@step\(name='ask'\)"),
        (lambda: step(functools.wraps(coroutine)(lambda: 0)), BadTask, "hides its coroutine"),
        (lambda: step(coroutine, name="paid"), BadTask, "both named 'paid'"),
        (lambda: step(coroutine, name="a\nb"), BadName, "printable"),
        (lambda: step(by=("q",))(paid), BadOption, "by='q' is not a parameter .* what"),
    ],
)
def test_8_and_11_a_doubtful_step_is_refused_when_it_is_declared(declare, kind, words):
    with pytest.raises(kind, match=words):
        declare()


def test_8_two_closures_of_one_name_are_refused_in_one_job_but_not_in_two(app):
    def make(tenant):
        @step
        def ask(question: str) -> str:
            return tenant

        return ask

    assert [run(app, lambda: make(tenant)("q")).result(0) for tenant in "ab"] == ["a", "b"]  # noqa: B023
    assert "two steps named" in error_of(app, lambda: [make(tenant)("q") for tenant in "ab"])


@pytest.fixture
def _keys():
    Secret.use_keys([NEW])
    yield
    Secret.use_keys(None)


@pytest.mark.usefixtures("_keys")
@pytest.mark.parametrize("make", [Client, lambda: Secret("x"), lambda: [Charge(Secret("x"))]])
def test_8_an_argument_without_stable_json_is_refused_before_the_call_and_by_is_the_fix(app, make):
    def ask(client, question: str) -> str:
        return paid(question)

    assert "@step(by=('question',))" in error_of(app, lambda: step(ask)(make(), "q"))
    assert run(app, lambda: step(ask, by=("question",))(make(), "q")).result(0) == "q1"


@pytest.mark.usefixtures("_keys")
def test_a_secret_stays_encrypted_and_a_restored_one_can_identify_a_call(app):
    @step
    def log_in(password: Secret[str]) -> Secret[str]:
        return Secret(paid(f"{len(password.value)}") + " hidden")

    def task(password: Secret[str]):
        token = log_in(log_in(password))
        return again(lambda: len(token.value))

    job = run(app, task, Secret("hidden"))

    assert (job.result(0), CALLS) == (9, ["6", "9"])
    assert b"hidden" not in b"".join(app.broker.ledger.journal(job.id))


def test_9_a_replay_keeps_the_steps_unless_it_is_told_to_forget_them(app):
    @step(name="model")
    def model() -> str:
        return paid("answer")

    job = run(app, lambda: [paid("search"), {"answer3": "valid"}[model()]])
    app.control.replay(job.id)
    app.drain()
    with pytest.raises(BadOption, match=r"'modle', so none was replayed. Their steps: model, paid\."):
        app.control.replay(job.id, forget_steps=["modle"])
    assert (job.status(), len(CALLS)) == ("dead", 2)

    app.control.replay(job.id, forget_steps="model")
    app.drain()

    assert (job.result(0), names(job)) == (["search1", "valid"], ["paid", "model"])
    assert "without the steps model" in app.control.audit()[0].details
    assert app.control.replay(job.id, forget_steps="model") == 0


def test_9_a_step_that_snoozes_is_asked_again(app, sandbox):
    @step
    def await_status() -> str:
        if paid("status") != "status3":
            raise Snooze(60)
        return "ready"

    job = run(app, await_status)
    sandbox.advance(130)

    assert job.result(0) == "ready"


@pytest.mark.parametrize(
    ("result", "words"), [(object(), "is not retried"), (7, "Expected `str`"), ("x" * 2000, "max_result_bytes")]
)
def test_a_result_that_cannot_be_saved_makes_a_dead_letter_at_once_even_if_it_is_caught(app, result, words):
    @step
    def ask() -> str:
        CALLS.append("ask")
        return result

    job = run(app, lambda: [caught(ask), caught(paid, "fallback")], retries=5, max_result_bytes=1000)

    assert (job.status(), CALLS) == ("dead", ["ask"])
    assert words in job.info().error


def test_a_return_annotation_without_a_json_form_is_refused_before_the_call(app):
    @step
    def connect() -> Client:
        CALLS.append("connect")

    assert ("cannot be restored from JSON" in error_of(app, lambda: [connect()]), CALLS) == (True, [])


def test_a_saved_result_that_no_longer_fits_names_the_option_that_forgets_it(app):
    @step(name="ask")
    def old() -> str:
        return "text"

    @step(name="ask")
    def new() -> int:
        return 7

    job = run(app, lambda: caught(new) if current_job().snoozes or CALLS else [old(), again()], retries=5)
    assert "--forget-step ask" in job.info().error

    CALLS.append("deployed")
    app.control.replay(job.id, forget_steps=["ask"])
    app.drain()
    assert job.result(0) == 7


def test_a_changing_argument_gets_a_warning_and_ends_a_test_with_interrupts(app, sandbox, caplog):
    clock = itertools.count()
    with caplog.at_level(logging.WARNING):
        run(app, lambda: [paid("same"), again()])
        assert not caplog.text
        job = run(app, lambda: [paid("same"), paid(str(next(clock))), again()])
    assert "the winner of a race from a step steps=paid job=" in job.info().log[0]

    sandbox.interrupts = True
    assert run(app, lambda: len([paid("many") for _ in range(120)])).result(0) == 120
    with pytest.raises(UsageError, match=r"100 runs have used 1 saved steps.* changes between runs"):
        run(app, lambda: [paid("same"), paid(str(next(clock)))])


def test_a_flow_gets_the_results_of_a_job_that_has_fanned_out_after_its_steps(app, sandbox):
    sandbox.interrupts = True
    leaf = app.task(name="leaf")(paid)

    job = run(app, lambda: [leaf.prepare(paid(word)).output for word in "ab"])

    assert (job.result(0), names(job)) == (["a13", "b24"], ["paid", "paid"])


def test_a_first_run_reads_no_journal_and_a_later_one_reads_it_once(app, monkeypatch):
    reads, journal_of = [], TableLedger.journal_of
    monkeypatch.setattr(TableLedger, "journal_of", lambda *args: reads.append(len(CALLS)) or journal_of(*args))

    async def task():
        await asyncio.gather(*map(apaid, "abc"))
        again()

    run(app, task)

    assert reads == [3]


@pytest.mark.parametrize(("error", "status"), [(BrokerUnavailable, "done"), (AccessRefused, "dead")])
def test_a_journal_that_cannot_be_read_is_not_taken_for_an_empty_one(app, monkeypatch, error, status):
    def fail_once(*_):
        monkeypatch.setattr(TableLedger, "journal_of", journal_of)
        raise error("Not now.")

    journal_of = TableLedger.journal_of
    monkeypatch.setattr(TableLedger, "journal_of", fail_once)

    job = run(app, lambda: [caught(paid, "a"), caught(paid, "a"), again()])

    assert (job.status(), job.info().attempt, len(CALLS)) == (status, 1, 2)


def test_the_items_of_saved_steps_are_not_stored_again_and_readers_see_no_change(app, sandbox, monkeypatch):
    monkeypatch.setattr(journal_writer, "JOURNAL_BYTES", 30_000)

    def task():
        WORDS.write("heading")
        paid("x" * 5000)
        if current_job().snoozes < 50:
            raise Snooze(HOUR)
        WORDS.write("end")

    reader = Follower(run(app, task))
    reader.poll()
    sandbox.advance(25 * HOUR)
    reader.reconnect()
    sandbox.advance(26 * HOUR)

    assert (reader.finish(), reader.chunks[1:]) == (["heading", "x" * 5000, "end"], [(2, ["end"])])
    assert sum(map(len, app.broker.ledger.journal(reader.job.id))) < 20_000
    assert read(reader.job) == reader.seen


def test_saved_items_follow_an_item_that_has_changed(app):
    job = run(app, lambda: [paid("a"), WORDS.write(str(current_job().snoozes)), paid("b"), again()])

    assert read(job) == ["a", "1", "b"]


# A program is a letter, ("fails", letter), or one of the other kinds with a list of programs.
LETTERS = st.sampled_from("ab")


def group_of(inner):
    return st.tuples(st.sampled_from(["in turn", "parallel", "nested"]), st.lists(inner, min_size=1, max_size=4))


PROGRAMS = group_of(st.recursive(LETTERS | st.tuples(st.just("fails"), LETTERS), group_of, max_leaves=6))


@settings(max_examples=60, deadline=None)
@given(PROGRAMS, st.lists(st.integers(0, 12), max_size=5), st.booleans(), st.randoms(use_true_random=False))
def test_any_program_that_is_interrupted_anywhere_ends_as_an_undisturbed_one(program, stops, interrupts, dice):  # noqa: C901
    """Each result has the number of its call. So a task that got two results for one call would show it."""

    def play(stops, interrupts):  # noqa: C901
        calls, seen, left = [], {}, contextvars.ContextVar("left")

        async def dawdle():
            for _ in range(dice.randrange(3)):
                await asyncio.sleep(0)

        @step(name="leaf")
        async def leaf(branch: str, letter: str) -> tuple[str, int]:
            await dawdle()
            if letter.isupper():
                raise ConnectionError
            calls.append((branch, letter))
            WORDS.write(letter)
            return letter, len(calls)

        @step(name="nest", by=("path",))
        async def nest(path: str, parts) -> list:
            return [await walk(part, path, f"{path}.{at}", is_inside=True) for at, part in enumerate(parts)]

        async def walk(part, branch, path, *, is_inside=False):
            if not is_inside and next(left.get(), None) is None:
                raise Snooze(0)
            if isinstance(part, str):
                letter, number = await leaf(branch, part)
                assert seen.setdefault(path, number) == number
                return letter
            kind, parts = part
            if kind == "fails":
                with suppress(ConnectionError):
                    await leaf(branch, parts.upper())
                return "failed"
            if kind == "nested":
                return await nest(path, parts)
            walks = (
                functools.partial(
                    walk, each, f"{path}.{at}" if kind == "parallel" else branch, f"{path}.{at}", is_inside=is_inside
                )
                for at, each in enumerate(parts)
            )
            if kind == "parallel":
                return await asyncio.gather(*(each() for each in walks))
            return [await each() for each in walks]

        async def task():
            left.set(iter(range(stops.pop())) if stops else itertools.count())
            return await walk(program, "", "")

        with Sandbox(interrupts=interrupts), closing(Dibs("memory://")) as app:
            job = run(app, task)
            return job.result(0), sorted(calls), sorted(read(job))

    assert play([*stops], interrupts) == play([], False)
