"""pydantic's types and models as arguments and results."""

import datetime as dt
import subprocess
import sys
import uuid
from collections.abc import Callable, Iterable
from contextlib import closing
from dataclasses import dataclass
from fractions import Fraction
from ipaddress import IPv4Address
from typing import Annotated, Any, Literal

import pydantic
import pytest
from pydantic import AliasChoices, AliasPath, AwareDatetime, BaseModel, EmailStr, Field, HttpUrl, SecretStr

from dibs import BadArguments, BadTask, Checkpoint, Dibs, Ended, ResultNotKept
from dibs.model.keys import read_keys

NOON = dt.datetime(2030, 1, 1, 12, tzinfo=dt.UTC)
URL = pydantic.TypeAdapter(HttpUrl).validate_python("https://example.com/a")
MAIL = "info@example.com"
ORDER = uuid.UUID(int=7)


class Paid(BaseModel):
    kind: Literal["paid"] = "paid"


class Event(BaseModel):
    data: dict[str, Any]


@dataclass
class Hook:
    url: HttpUrl | None = None
    to: EmailStr | None = None
    signature: bytes = b"\xfb\xff"
    tries: pydantic.PositiveInt = 1


@dataclass
class Token:
    """A class that msgspec could write, but that only its annotation restores."""

    text: str


class Key:
    """A class of another library, such as an `ObjectId`."""

    def __init__(self, text):
        self.text = text

    def __eq__(self, other):
        return self.text == other.text

    __hash__ = None


AnnotatedKey = Annotated[Key, pydantic.PlainValidator(Key), pydantic.PlainSerializer(lambda key: key.text)]


class User(BaseModel, extra="forbid"):
    name: str = Field(validation_alias="userName")
    city: str = Field("", validation_alias=AliasChoices(AliasPath("places", 0), AliasPath("address", "city")))
    age: int = Field(0, serialization_alias="Age")

    @pydantic.computed_field
    def initial(self) -> str:
        return self.name[0]


class Team(BaseModel):
    members: dict[int, list[User]]
    settings: pydantic.Json[dict[str, int]]


class Login(BaseModel):
    password: SecretStr


class Account(BaseModel):
    logins: list[Login] = []
    load: float = 0
    rows: Iterable[int] | None = None
    extra: Any = None


class Price(BaseModel):
    cents: Annotated[int, pydantic.AfterValidator(lambda euros: euros * 100)]


class Visit(BaseModel):
    when: Annotated[dt.datetime, pydantic.PlainSerializer(lambda when: f"{when:%F %T}", when_used="json")] | None = (
        None
    )
    keys: dict[SecretStr, int] = {}
    token: Annotated[SecretStr, pydantic.PlainSerializer(lambda _: "hidden", when_used="json")] | None = None


@pydantic.dataclasses.dataclass
class Page:
    url: HttpUrl
    size: int = Field(0, alias="Size")


class Fetch(BaseModel):
    user_id: int = Field(alias="userId")
    hook: Hook


@pytest.fixture
def app():
    with closing(Dibs("memory://")) as app:
        yield app


def echo(app, hint, seen, **options):
    def function(value):
        seen.append(value)
        return value

    function.__annotations__ = {"value": hint, "return": hint}
    return app.task(name="echo", retries=0, **options)(function)


USER = User(userName="a", address={"city": "Rome"}, age=3)


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (EmailStr, MAIL),
        (EmailStr | None, None),
        (EmailStr | list[EmailStr], [MAIL]),
        (Annotated[EmailStr, Field(max_length=50)], MAIL),
        (Iterable[EmailStr], [MAIL]),
        (HttpUrl, URL),
        (dict[HttpUrl, list[AwareDatetime]], {URL: [NOON]}),
        (AwareDatetime, NOON),
        (pydantic.IPvAnyAddress, IPv4Address("192.0.2.1")),
        (pydantic.NameEmail, pydantic.NameEmail("Info", MAIL)),
        (pydantic.JsonValue, {"a": [1]}),
        (Hook, Hook(URL, MAIL)),
        (Page, Page(URL, Size=3)),
        (Paid | Event, Event(data={})),
        (list[AnnotatedKey], [Key("a")]),
        (User, USER),
        (Team, Team(members={1: [USER]}, settings='{"a": 1}')),
    ],
    ids=lambda each: type(each).__name__,
)
def test_a_value_arrives_as_annotated_and_so_does_the_result(app, hint, value):
    task = echo(app, hint, seen := [])

    jobs = [task.enqueue(value), task.enqueue(value=task.prepare(value).output)]
    app.drain()

    assert [*seen, *(job.result(timeout=0) for job in jobs)] == [value] * 5
    assert {type(each) for each in seen} == {type(value)}
    assert list(task.signature.find_bad_annotations()) == []


def test_such_types_work_in_keys_tags_checkpoints_and_the_end_of_a_job(app):
    @app.task(name="visit", unique="url", tags="url")
    def visit(url: HttpUrl, *, last: Checkpoint[AwareDatetime | None] = Checkpoint(None)) -> HttpUrl:
        last.save(NOON)
        return url

    @app.task(name="report")
    def report(ended: Ended[HttpUrl]) -> bool:
        return ended.result() == URL

    assert visit.enqueue(URL).id == visit.enqueue("https://EXAMPLE.com/a").id
    app.drain()
    job = report.enqueue(visit.prepare(URL).ended)
    app.drain()

    assert job.result(timeout=0) is True


@pytest.mark.parametrize(
    ("hint", "value", "said"),
    [
        (EmailStr, "hunter2", "not a valid email address"),
        (AwareDatetime, NOON.replace(tzinfo=None), r"should have timezone info\.$"),
        (Hook, Hook(to="hunter2"), "Hook: to: value is not a valid email"),
        (Event, {"data": "hunter2"}, "Event: data: Input should be"),
        (SecretStr, SecretStr("hunter2"), r"get_secret_value\(\)"),
        (Account, Account(logins=[Login(password="hunter2")]), r"Account\.logins\.password is a secret"),
        (Account, Account(extra={"hunter2": SecretStr("hunter2")}), r"Account\.extra is a secret"),
        (Visit, Visit(keys={"hunter2": 1}), r"Visit\.keys is a secret"),
        (Visit, Visit(token="hunter2"), r"Visit\.token is a secret.* pass a dict"),
        (Visit, Visit(when=NOON), r"Visit\.when comes back .* as another value"),
        (Price, Price(cents=5), r"Price\.cents comes back .* as another value"),
        (Account, Account(load=float("inf")), r"Account\.load has NaN"),
        (Account, Account(rows=[1]), r"Account\.rows has an iterator"),
        (Account, Account(extra=object()), r"Account\.extra has no JSON form"),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_a_refusal_names_the_field_and_shows_no_value(app, hint, value, said):
    with pytest.raises(BadArguments, match=f"Parameter 'value' .*{said}") as refused:
        echo(app, hint, []).enqueue(value)

    assert "hunter2" not in str(refused.value)


def test_the_key_of_a_model_with_a_url_is_that_of_earlier_versions(app):
    call = echo(app, Fetch, [], unique=True).prepare(Fetch(userId=1, hook=Hook(URL, signature=b"a")))

    assert read_keys(call.message.headers).unique_label.endswith(
        '={"hook":{"signature":"a","to":null,"tries":1,"url":"https://example.com/a"},"userId":1}'
    )


def test_a_secret_can_be_sent_as_text_but_is_not_a_key(app):
    echo(app, Login, seen := []).enqueue({"password": "hunter2"})
    app.drain()

    assert seen == [Login(password="hunter2")]
    with pytest.raises(BadArguments, match="SecretStr cannot be part of a key"):
        echo(Dibs("memory://"), SecretStr, [], unique=True).enqueue("hunter2")


def test_a_union_of_models_with_the_same_fields_is_refused(app):
    with pytest.raises(BadTask, match="has no JSON form"):
        echo(app, Event | pydantic.create_model("Twin", __base__=Event), []).enqueue(Event(data={}))


@pytest.mark.parametrize("count", [1, 40])
def test_an_extra_field_that_changes_gets_a_warning(app, count):
    class Open(BaseModel, extra="allow"): ...

    with pytest.warns(UserWarning, match=r"\['order'\], a value of type UUID will arrive as str"):
        echo(app, list[Open], []).enqueue([*[Open()] * count, Open(order=ORDER)])


@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
def test_a_dict_in_a_field_whose_type_is_a_model_gets_no_warning(app):
    class Order(BaseModel):
        state: Paid = {"kind": "paid"}

    echo(app, Order, seen := []).enqueue(Order())
    app.drain()

    assert seen[0].state == Paid()


def test_a_result_with_a_secret_is_not_kept_as_stars(app):
    job = app.task(name="login")(lambda: Login(password="hunter2")).enqueue()
    app.drain()

    with pytest.raises(ResultNotKept, match=r"Login\.password is a secret"):
        job.result(timeout=0)


@pytest.mark.parametrize(
    ("sent", "received", "said"),
    [
        (ORDER, str(ORDER), "value of type UUID will arrive as str"),
        ((1, 2), [1, 2], "value of type tuple will arrive as list"),
        ({1: 2}, {"1": 2}, "dict key of type int will arrive as str"),
        (b"ab", "ab", r"value of type bytes will arrive as str\."),
    ],
)
def test_a_value_in_a_loose_field_arrives_as_json_with_a_warning(app, sent, received, said):
    event = Event(data={"a": sent})

    def give() -> Event:
        return event

    with pytest.warns(UserWarning, match=rf"at value.data\['a'\], a {said}.* Annotate"):
        echo(app, Event, seen := []).enqueue(event)
    job = app.task(name="give")(give).enqueue()
    app.drain()

    assert seen == [job.result(timeout=0)] == [Event(data={"a": received})]


def test_a_loose_field_does_not_change_the_names_with_which_a_model_is_written(app):
    class Aliased(Event):
        first_name: str = Field(alias="firstName")

        @pydantic.computed_field
        def size(self) -> int:
            return len(self.data)

    job = app.task(name="give")(lambda: Aliased(data={"a": ORDER}, firstName="A")).enqueue()
    app.drain()

    assert job.result(timeout=0) == {"data": {"a": str(ORDER)}, "firstName": "A", "size": 1}


@pytest.mark.parametrize(("hint", "value"), [(pydantic.PositiveInt, -1), (Hook, Hook(tries=-1))])
def test_a_value_that_needs_no_pydantic_is_not_validated_by_it(app, hint, value):
    echo(app, hint, seen := []).enqueue(value)
    app.drain()

    assert seen == [value]


def test_importing_pydantic_changes_no_annotation_that_does_not_name_its_types(app):
    for hint in (Fraction, Callable[[Paid], None]):
        assert echo(Dibs("memory://"), hint, []).signature.find_bad_annotations()
    with pytest.raises(BadTask, match="has no JSON form"):
        echo(app, Token | dict, []).enqueue({})


def test_with_lenient_annotations_such_a_type_stays_plain_json(app):
    task = echo(app, HttpUrl, seen := [], annotations="warn")

    with pytest.warns(UserWarning, match="passed as plain JSON"):
        task.enqueue(str(URL))
    app.drain()

    assert seen == [str(URL)]
    assert 'annotations="enforce"' in task.signature.find_bad_annotations()[0].fix


def test_a_class_that_describes_itself_to_pydantic_does_not_import_it():
    program = """if True:
        import sys, dibs
        class Money:
            __get_pydantic_core_schema__ = None
        def pay(amount: Money): ...
        print(dibs.Dibs("memory://").task(name="pay")(pay).signature.find_bad_annotations())
        try:
            dibs.Dibs("memory://").task(name="pay")(pay).enqueue(Money())
        except dibs.BadArguments as error:
            print(error, "pydantic" in sys.modules)
    """

    output = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout

    assert output.endswith("so import pydantic in the task's module. False\n")
