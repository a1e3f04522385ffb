"""After a deployment, each value reaches its parameter or field, no step is paid again, or the job is passed on."""

import dataclasses
import functools
import typing
from contextlib import closing

import msgspec
import pydantic
import pytest

from dibs import Backoff, BadTask, Checkpoint, Dead, Dibs, Done, RetryIn, Snooze, Stream, step
from dibs.app import make_runner
from dibs.functions.step_signature import StepSignature
from dibs.model import journal
from dibs.model.journal_writer import FinishedStep

CLASSES = {
    "dataclass": dataclasses.make_dataclass,
    "struct": msgspec.defstruct,
    "model": lambda name, fields: pydantic.create_model(name, **{each[0]: (*each[1:], ...)[:2] for each in fields}),
}


@pytest.fixture
def app():
    with closing(Dibs("memory://", defaults={"backoff": Backoff(first=0)})) as app:
        yield app


def deploy(app, function, **hints):
    function.__annotations__ = hints or function.__annotations__
    app.tasks.pop("work", None)
    return app.task(name="work")(function)


def in_worker(app, message):
    """Return what a worker that has started before the job makes of it."""
    runner = make_runner(app)
    runner.worker_started = 0
    return runner.begin(message)


def traced(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


@pytest.mark.parametrize(
    "new",
    [
        lambda target, source: (source, target),
        lambda target, source, /: (source, target),
        lambda fee=0, target=0, source=0: (source, target),
        lambda *, target, source: (source, target),
        traced(lambda target, source: (source, target)),
    ],
    ids=["swapped", "positional", "inserted", "keywords", "decorated"],
)
def test_a_positional_argument_reaches_the_parameter_for_which_it_was_passed(app, new):
    job = deploy(app, lambda source, target: None).enqueue(1, 2)

    deploy(app, new)
    app.drain()

    assert job.result(0) == (1, 2)


def test_further_arguments_never_fill_a_new_parameter(app):
    call = deploy(app, lambda first, *others: None).prepare(1, 2, 3)

    deploy(app, lambda first, mode=0, *others: None)

    assert isinstance(in_worker(app, call.message), RetryIn)


@pytest.mark.parametrize("make", CLASSES.values(), ids=CLASSES)
@pytest.mark.parametrize("amount", [1.0, float("nan")])
@pytest.mark.parametrize(
    "old_fields", [[], [("unit", str)], [("unit", str, "EUR")]], ids=["new", "renamed", "default"]
)
def test_a_worker_that_lacks_a_field_passes_the_job_on(app, make, amount, old_fields):
    new = make("Payment", [("amount", float), ("currency", str)])
    call = deploy(app, lambda payments: None, payments=list[new]).prepare([new(amount=amount, currency="JPY")])

    deploy(app, lambda payments: None, payments=list[make("Payment", [("amount", float), *old_fields])])
    outcome = in_worker(app, call.message)

    assert (type(outcome), outcome.message.attempt) == (RetryIn, 1)


def test_a_worker_that_lacks_a_key_of_a_typed_dict_passes_the_job_on(app):
    new, old = (typing.TypedDict("Payment", dict.fromkeys(keys, str)) for keys in (["amount", "unit"], ["amount"]))
    call = deploy(app, lambda payment: None, payment=new).prepare({"amount": "5", "unit": "JPY"})

    deploy(app, lambda payment: None, payment=old)

    assert isinstance(in_worker(app, call.message), RetryIn)


def test_a_body_from_an_earlier_release_or_from_sql_may_have_an_unknown_field(app):
    payment = dataclasses.make_dataclass("Payment", [("amount", int)])
    message = deploy(app, lambda payment: None, payment=payment).prepare(payment(1)).message

    call = in_worker(app, msgspec.structs.replace(message, body=b'{"args":[{"amount":5,"currency":"JPY"}]}'))

    assert call.args == [payment(5)]


def test_a_more_exact_annotation_converts_a_waiting_value(app):
    job = deploy(app, lambda stock: None, stock=dict).enqueue({"counts": {7: 3}})

    stock = dataclasses.make_dataclass("Stock", [("counts", dict)])
    deploy(app, lambda stock: stock.counts, stock=stock)
    app.drain()

    assert job.result(0) == {7: 3}


def test_a_worker_that_lacks_a_field_of_a_checkpoint_passes_the_job_on(app):
    new, old = (dataclasses.make_dataclass("Cursor", fields) for fields in (["page", "row"], ["page"]))

    def save(*, cursor=Checkpoint(None)):
        cursor.save(new(1, 2))
        raise Snooze(60)

    deploy(app, save, cursor=Checkpoint[new | None]).enqueue()
    (snoozed,) = app.drain()
    deploy(app, lambda *, cursor=Checkpoint(None): None, cursor=Checkpoint[old | None])

    assert "has no field 'row'" in in_worker(app, snoozed.message).message.error


@pytest.fixture
def twice(app, monkeypatch):
    """Run a job with one function, let it die, and replay it with another. Return its second outcome."""
    monkeypatch.setattr(StepSignature, "declared", set())

    def run(first, second):
        def work():
            first()
            raise ValueError

        app.task(name="work", retries=0)(work).enqueue()
        app.drain()
        deploy(app, second)
        app.control.replay(task="work")
        return app.drain()[-1]

    return run


def paid(calls, function, name="ask", result=int):
    @functools.wraps(function)
    def ask(*args, **kwargs):
        calls.append(name)
        return function(*args, **kwargs)

    function.__annotations__ = ask.__annotations__ = {"return": result}
    return step(name=name)(ask)


@pytest.mark.parametrize("make", CLASSES.values(), ids=CLASSES)
@pytest.mark.parametrize(("note", "fast", "count"), [(None, False, 1), ("a", False, 2), (None, True, 2)])
def test_a_new_parameter_or_field_repeats_a_step_only_if_it_lacks_its_default(twice, make, note, fast, count):
    old, new, calls = make("Order", [("id", int)]), make("Order", [("id", int), ("note", str | None, None)]), []
    before, after = paid(calls, lambda orders: 1), paid(calls, lambda orders, fast=False, **more: 1)

    outcome = twice(lambda: before([old(id=1)]), lambda: after([new(id=1, note=note)], fast=fast))

    assert (outcome, len(calls)) == (Done(b"1"), count)


def test_a_changed_default_never_gives_a_call_the_result_of_another(twice):
    before, after = (paid([], lambda unit=unit: unit, result=str) for unit in ("EUR", "USD"))

    assert twice(before, lambda: [after(), after("EUR")]) == Done(b'["USD","EUR"]')


def test_a_step_that_an_earlier_release_saved_is_found(twice, monkeypatch):
    ask = paid(calls := [], lambda prompt, fast=False: 1)
    monkeypatch.setattr("dibs.execution.steps.FinishedStep", lambda *fields: FinishedStep(*fields[:5]))

    assert (twice(lambda: ask("Why?"), lambda: ask("Why?")), len(calls)) == (Done(b"1"), 1)
    assert journal.decode(msgspec.msgpack.encode([3, 1, 2, "ask", b"k", 0, 1, "", 0, 5, 6, 1, 1])).short_key == b""


def test_a_job_whose_saved_step_was_renamed_dies_before_it_pays_and_the_advice_works(app, twice):
    old, new = paid(calls := [], lambda: 1, "shorten"), paid(calls, lambda: 1, "summarize")

    def renamed():
        StepSignature.declared.discard("shorten")
        return new()

    outcome = twice(old, renamed)
    deploy(app, paid(calls, lambda: 1, "shorten"))
    app.control.replay(task="work")

    assert (type(outcome), "name='shorten'" in outcome.error) == (Dead, True)
    assert (app.drain(), calls) == ([Done(b"1")], ["shorten"])


def test_a_running_worker_that_lacks_a_field_of_a_saved_step_passes_the_job_on(twice, monkeypatch):
    new, old = (dataclasses.make_dataclass("Answer", fields) for fields in (["text", "tier"], ["text"]))
    monkeypatch.setattr("dibs.execution.runner.Runner._pass_on_if_newer", lambda _, message, __: RetryIn(60, message))

    outcome = twice(paid([], lambda: new("a", "b"), result=new), paid([], lambda: old("a"), result=old))

    assert (type(outcome), outcome.message.attempt) == (RetryIn, 1)


@pytest.mark.parametrize("make", CLASSES.values(), ids=CLASSES)
@pytest.mark.parametrize("by", [None, "prompt"])
def test_a_step_returns_the_class_that_it_takes(twice, make, by):
    weather, seen = make("Weather", [("degrees", int)]), []

    @step(by=by)
    def extract[M](prompt: str, schema: type[M]) -> list[M]:
        seen.append("paid")
        return [schema(degrees=21)]

    twice(*[lambda: seen.extend(extract("How warm?", weather))] * 2)

    assert seen == ["paid", weather(degrees=21), weather(degrees=21)]


@pytest.mark.parametrize("cached", [1, object()], ids=["a number", "a client"])
def test_a_cached_property_of_an_argument_neither_ends_a_job_nor_repeats_a_step(twice, cached):
    class Order(pydantic.BaseModel):
        id: int

        @functools.cached_property
        def extra(self):
            return cached

    check, charge = paid(calls := [], lambda order: int(bool(order.extra)), "check"), paid(calls, lambda order: 2)

    def work():
        return [check(order := Order(id=7)), charge(order)]

    assert (twice(work, work), calls) == (Done(b"[1,2]"), ["check", "ask"])


@pytest.mark.parametrize("make", CLASSES.values(), ids=CLASSES)
def test_two_classes_without_fields_are_two_calls(app, twice, make):
    start, stop = make("Start", []), make("Stop", [])
    switch = paid([], lambda command: type(command).__name__, result=str)

    def send(command: start | stop): ...

    unique = app.task(name="send", queue="other", unique=True)(send)

    assert twice(lambda: switch(start()), lambda: switch(stop())) == Done(b'"Stop"')
    assert unique.enqueue(start()).id != unique.enqueue(stop()).id


def test_a_set_in_a_frozendict_gives_a_step_one_identity():
    def search(query) -> None: ...

    signature = StepSignature(search, "search", None)
    keys = {signature.identify({"query": frozendict(ids=frozenset(ids))}).key for ids in ([0, 8], [8, 0])}

    assert (list(frozenset([0, 8])) != list(frozenset([8, 0])), len(keys)) == (True, 1)


@pytest.mark.parametrize("save", [lambda _: Stream[str]("tokens").write(None), lambda last: last.save(None)])
def test_a_refused_item_or_checkpoint_causes_no_retry(app, save):
    def work(*, last: Checkpoint[int] = Checkpoint(0)):
        save(last)

    deploy(app, work).enqueue()

    assert [type(outcome) for outcome in app.drain()] == [Dead]


def test_a_name_under_type_checking_is_no_obstacle_above_a_decorator(app):
    @step(by="prompt")
    @traced
    def ask(client: Client, prompt: str) -> str:  # noqa: F821
        return prompt

    @app.task(name="charge")
    @traced
    def charge(amount: Money) -> None: ...  # noqa: F821

    job = deploy(app, lambda: ask(None, "why")).enqueue()
    app.drain()

    assert job.result(0) == "why"
    with pytest.raises(BadTask, match="Money"):
        charge.prepare(5)
