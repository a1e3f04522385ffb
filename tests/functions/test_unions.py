"""A value that pydantic restores as another member of its union is reported, with advice that works."""

import datetime as dt
import uuid
from contextlib import closing
from dataclasses import dataclass
from typing import Annotated, Any, Generic, Literal, TypeVar

import pytest
from pydantic import BaseModel, BeforeValidator, EmailStr, Field, RootModel, create_model

from dibs import BadArguments, BadTask, Checkpoint, Dibs, Ended, ResultNotKept, Secret
from tests.support.secret_keys import OLD
from tests.support.waiting import TIMEOUT

T = TypeVar("T")


class Paid(BaseModel, frozen=True):
    order: int


class Declined(BaseModel, frozen=True):
    order: int
    reason: str | None = None


class Twin(Paid): ...


class Payment(BaseModel, frozen=True):
    answer: Declined | Paid


class Page(BaseModel, Generic[T]):
    items: list[T]
    number: int = 1


@dataclass
class Twins:
    answer: Paid | Twin


@dataclass
class Letter:
    to: EmailStr
    extra: Any


class User(BaseModel, extra="allow"):
    name: Any
    _visits: int = 0


class Buyer(User):
    orders: list[int] = []


class Shouter(User):
    name: Annotated[str, BeforeValidator(str.upper)]


class LongPage(Page[T], Generic[T]):
    size: int = 100


@dataclass
class Visit:
    user: Buyer | User


def after_a_visit(user):
    user._visits = 1
    return user


Account = create_model("Account", user=(Buyer | User, ...))
Report = create_model("Report", row_count=(int, Field(alias="rowCount")), detail=(Any, None))
USER, REPORT, DAY = User(name="a", city="b"), Report(rowCount=1), dt.date(2020, 1, 1)
BUYER, AS_DICT = Buyer(name="a", city="b"), {"rowCount": 1, "detail": None}
ByText, ById = create_model("ByText", id=(str, ...)), create_model("ById", id=(uuid.UUID, ...))
PAID, ADVICE = Paid(order=4711), "its own Literal field"
SWAPS = [
    (Declined | Paid, PAID, ""),
    (list[ByText | ById], [ById(id=uuid.UUID(int=1))], r"\[0\]"),
    (Twins, Twins(Twin(order=4711)), r"\.answer"),
]


@pytest.fixture
def app():
    with closing(Dibs("memory://", defaults={"retries": 0})) as app:
        yield app


def taking(app, hint, name="take"):
    @app.task(name=name)
    def take(value: hint) -> str:
        return repr(value)

    return take


def giving(app, hint, value, name="give", **options):
    @app.task(name=name, **options)
    def give() -> hint:
        return value

    return give


def finish(app, job):
    app.drain()
    return job.result(timeout=0)


@pytest.mark.parametrize(("hint", "value", "place"), SWAPS)
def test_an_argument_gets_a_warning_and_each_result_an_error(app, caplog, hint, value, place):
    with pytest.warns(UserWarning, match=f"at value{place}, a value of type .*{ADVICE}"):
        taking(app, hint).enqueue(value)
    give = giving(app, hint, value)

    for job in (give.enqueue(), give.enqueue()):
        with pytest.raises(ResultNotKept, match=f"at result{place}, a value of type .*{ADVICE}"):
            finish(app, job)
        assert job.info().result
    assert caplog.text.count("result will arrive changed") == 1
    assert "4711" not in caplog.text.partition("job=")[0]


@pytest.mark.parametrize(
    ("hint", "value", "expected"),
    [
        (Buyer | User, USER, BUYER),
        (list[Buyer | User], (USER,) * 20, [BUYER] * 20),
        (dict[str, list[Buyer] | list[User]], {"a": [USER]}, {"a": [BUYER]}),
        (Visit, Visit(USER), Visit(BUYER)),
        (LongPage[int] | Page[int], Page[int](items=[1]), LongPage[int](items=[1])),
        (dict | Report, REPORT, AS_DICT),
        (dict | Report, Report(rowCount=1, detail=[PAID]), AS_DICT | {"detail": [{"order": 4711}]}),
        (list[int] | RootModel[list[int]], RootModel[list[int]]([1]), [1]),
    ],
)
def test_a_result_that_has_lost_nothing_is_returned_and_logged(app, caplog, hint, value, expected):
    call = giving(app, hint, value).prepare()

    assert finish(app, taking(app, hint).enqueue(call.output)) == repr(expected)
    assert app.job(call.id).result(0) == expected
    assert "result will arrive changed" in caplog.text


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Shouter | User, USER),
        (Buyer | User, User(name=DAY)),
        (Buyer | User, User(name="a", since=DAY)),
        (Buyer | User, after_a_visit(User(name="a"))),
        (tuple[Buyer | User, Declined | Paid], (USER, PAID)),
        (Account, Account(user=USER)),
        (dict | Report, Report(rowCount=1, detail=DAY)),
        (list[dict | Report], [*[REPORT] * 20, Report(rowCount=1, detail=DAY)]),
    ],
)
def test_a_subclass_or_a_dict_that_has_lost_something_is_an_error(app, hint, value):
    with pytest.raises(ResultNotKept, match=ADVICE):
        finish(app, giving(app, hint, value).enqueue())


def test_every_broker_tells_the_caller_of_a_wrong_class(shared_world):
    with closing(Dibs(shared_world.url, namespace=getattr(shared_world, "namespace", ""))) as app:
        job = giving(app, Declined | Paid, PAID).enqueue()
        app.drain()

        for handle in (job, app.job(job.id)):
            with pytest.raises(ResultNotKept, match=ADVICE):
                handle.result(TIMEOUT)


def test_a_result_with_a_union_inside_a_model_is_returned_with_a_warning(app, caplog):
    assert finish(app, giving(app, Payment, Payment(answer=PAID)).enqueue()).answer.order == 4711
    assert "The result of task give: at result.answer, a value of type Paid will arrive as Declined" in caplog.text


def test_readers_with_a_single_type_still_get_the_result(app):
    call = giving(app, Declined | Paid, PAID).prepare()

    assert finish(app, taking(app, Paid).enqueue(call.output)) == repr(PAID)
    del app.tasks["give"]
    assert app.job(call.id).result(0) == {"order": 4711}
    giving(app, Paid, None)
    assert app.job(call.id).result(0) == PAID


def test_a_dict_keeps_the_choice_of_pydantic(app):
    expected = Declined(order=7)

    assert finish(app, taking(app, Declined | Paid).enqueue({"order": 7})) == repr(expected)
    assert finish(app, giving(app, Declined | Paid, {"order": 7}).enqueue()) == expected


def test_a_lenient_result_stays_plain_json(app, caplog):
    assert finish(app, giving(app, Declined | Paid, PAID, annotations="warn").enqueue()) == {"order": 4711}
    assert not caplog.text


@pytest.mark.parametrize(
    ("hint", "value", "place", "warnings"),
    [
        (Declined | Paid, PAID, lambda call: call.output, 1),
        (list[Ended[Declined | Paid]], PAID, lambda call: [call.ended], 1),
        (Twins, Twin(order=1), lambda call: Twins(call.output), 1),
        (dict[str, ByText | ById], ById(id=uuid.UUID(int=1)), lambda call: {"a": call.output}, 1),
        (Paid | Declined, PAID, lambda call: call.output, 0),
        (Paid | Declined, Declined(order=1), lambda call: call.output, 0),
    ],
)
def test_the_worker_warns_of_an_input_that_may_be_another_member(app, caplog, hint, value, place, warnings):
    finish(app, taking(app, hint).enqueue(value=place(giving(app, type(value), value).prepare())))

    assert caplog.text.count(ADVICE) == warnings


def test_the_caller_of_a_fan_out_is_warned(app, caplog):
    finish(app, giving(app, list[Declined | Paid], [giving(app, Paid, PAID).prepare().output], "all").enqueue())

    assert "at result[0], JSON that may be from a value of type Paid arrives as Declined" in caplog.text


def test_a_later_save_of_a_checkpoint_logs_its_change_and_does_not_fail_the_job(app, caplog):
    @app.task(name="pay")
    def pay(*, answers: Checkpoint[list[Declined | Paid]] = Checkpoint([])):
        answers.save([Declined(order=1)])
        answers.save([Declined(order=1), PAID])

    finish(app, pay.enqueue())

    assert "at answers[1], a value of type Paid will arrive as Declined" in caplog.text


def test_the_value_of_a_secret_is_compared_too(app, caplog, monkeypatch):
    monkeypatch.setenv("DIBS_SECRET_KEYS", OLD)

    with pytest.warns(UserWarning, match=rf"in its secret, at value\[1\], .*{ADVICE}"):
        taking(app, Secret[list[Declined | Paid]]).enqueue(Secret([Declined(order=1), PAID]))
    finish(app, giving(app, Secret[Declined | Paid], Secret(PAID)).enqueue())

    assert "in its secret, at value, a value of type Paid will arrive as Declined" in caplog.text


def test_the_refusals_of_a_union_have_the_same_advice(app):
    order = create_model("Order", answer=(create_model("Late", order=(int, ...), days=(int, 1)) | Paid, ...))

    with pytest.raises(BadArguments, match=rf"Order\.answer\.days comes back .*{ADVICE}"):
        taking(app, order).enqueue(order(answer=PAID))
    with pytest.raises(BadTask, match=ADVICE):
        taking(app, list[Paid | Twin], "twins").enqueue([])


def test_a_literal_field_tells_the_members_apart(app, caplog):
    first, second = (create_model(name, __base__=Paid, kind=(Literal[name], name)) for name in ("first", "second"))
    call = giving(app, first | second, second(order=1)).prepare()

    assert finish(app, taking(app, first | second).enqueue(call.output)) == repr(second(order=1))
    assert app.job(call.id).result(0) == second(order=1)
    assert not caplog.text


def test_an_excluded_field_is_reported_until_it_is_included(app, caplog):
    hidden, shown = (create_model("User", code=(int, Field(0, exclude=choice))) for choice in (True, False))

    finish(app, giving(app, hidden, hidden(code=1)).enqueue())

    assert finish(app, giving(app, shown, shown(code=1), "shown").enqueue()).code == 1
    assert caplog.text.count("at result.code, the value of an excluded field will be lost. Remove exclude=True") == 1


def test_a_changed_item_of_a_set_is_reported_and_a_list_names_its_field(app):
    with pytest.warns(UserWarning, match="an item of type Payment will be different. Annotate and pass a list"):
        taking(app, set[Payment]).enqueue({Payment(answer=PAID)})
    with pytest.warns(UserWarning, match=r"at value\[0\]\.answer"):
        taking(app, list[Payment], "list").enqueue([Payment(answer=PAID)])


def test_a_loose_field_of_a_dataclass_that_pydantic_restores_is_compared(app):
    with pytest.warns(UserWarning, match=r"at value\.extra, a value of type tuple will arrive as list"):
        taking(app, Letter).enqueue(Letter("info@example.com", (1, 2)))


def test_the_normal_form_of_an_address_gets_no_warning(app):
    assert finish(app, taking(app, EmailStr | list[EmailStr]).enqueue("a@EXAMPLE.com")) == "'a@example.com'"


@pytest.mark.parametrize(
    ("hint", "value", "expected"),
    [
        (Annotated[EmailStr | list[EmailStr] | None, BeforeValidator(lambda text: text or None)], "", None),
        (set[Annotated[str, BeforeValidator(str.lower)]] | Paid, {"A"}, {"a"}),
    ],
)
def test_a_text_that_its_validator_converts_gets_no_warning(app, hint, value, expected):
    assert finish(app, taking(app, hint).enqueue(value)) == repr(expected)


def test_only_the_caller_validates_plain_json_that_is_returned_for_a_model(app):
    seen = []
    ticket = create_model("Ticket", code=(Annotated[Any, BeforeValidator(seen.append)], ...))

    finish(app, giving(app, list[ticket], [{"code": 1}]).enqueue())

    assert seen == [1]


def test_a_generic_model_gets_its_parameters_without_a_warning(app, caplog):
    assert finish(app, giving(app, Page[int], Page(items=[1])).enqueue()).items == [1]
    assert not caplog.text


def test_another_member_that_equals_the_result_is_returned(app, caplog):
    assert finish(app, giving(app, Page[int] | Page[str], Page[str](items=[])).enqueue()).items == []
    assert "result will arrive changed" in caplog.text


def test_the_comparison_of_a_result_does_not_follow_a_cycle(app):
    comparisons = []

    class Node(BaseModel):
        children: list["Node"] = []
        _parent: Any = None
        __hash__ = None

        def model_post_init(self, _):
            for child in self.children:
                child._parent = self

        def __eq__(self, other):
            comparisons.append(self)
            assert len(comparisons) < 100  # ends an endless comparison
            return self.children == other.children

    assert finish(app, giving(app, Node, Node(children=[Node()])).enqueue()).children
    assert len(comparisons) < 100
