"""pydantic's types work wherever a value is used, and change no task that does not name them."""

import subprocess
import sys
from typing import Annotated

import pydantic
import pytest
from pydantic import BaseModel, EmailStr, Field, HttpUrl, SecretStr

from dibs import BadArguments, Ended
from dibs.model.keys import read_keys
from tests.values.places import PLACES, as_argument, as_input, as_result, as_step_result, declare, finish
from tests.values.samples import MAIL, URL, Hook


class Fetch(BaseModel):
    user_id: int = Field(alias="userId")
    hook: Hook


class ObjectId:
    """A class of another library, which only its annotation can write."""

    def __init__(self, text):
        self.text = text

    def __eq__(self, other):
        return self.text == other.text

    __hash__ = None


Id = Annotated[ObjectId, pydantic.PlainValidator(ObjectId), pydantic.PlainSerializer(lambda each: each.text)]


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (EmailStr | None, None),
        (EmailStr | list[EmailStr], [MAIL]),
        (Annotated[EmailStr, Field(max_length=50)], MAIL),
        (HttpUrl, URL),
        (pydantic.IPvAnyAddress, pydantic.IPvAnyAddress("192.0.2.1")),
        (pydantic.NameEmail, pydantic.NameEmail("Info", MAIL)),
        (pydantic.JsonValue, {"a": [1]}),
    ],
    ids=lambda each: type(each).__name__,
)
def test_such_a_type_arrives_in_every_place(app, hint, value):
    for send in PLACES:
        for arrived in send(app, hint, value):
            assert (type(arrived), arrived) == (type(value), value), send.__name__

    assert not declare(app, lambda value: None, value=hint).signature.find_bad_annotations()


def test_a_class_that_only_its_annotation_can_write_arrives(app):
    for send in (as_argument, as_result, as_input, as_step_result):
        assert send(app, list[Id], [ObjectId("a")])[-1] == [ObjectId("a")]


def test_such_types_work_in_keys_tags_and_the_end_of_a_job(app):
    @app.task(name="visit", unique="url", tags="url")
    def visit(url: HttpUrl) -> HttpUrl:
        return url

    @app.task(name="report")
    def report(ended: Ended[HttpUrl]) -> bool:
        return ended.result() == URL

    assert visit.enqueue(URL).id == visit.enqueue("https://EXAMPLE.com/a").id
    app.drain()

    assert finish(app, report.enqueue(visit.prepare(URL).ended)) is True


def test_the_key_of_a_model_with_a_url_is_that_of_earlier_versions(app):
    @app.task(name="fetch", unique=True)
    def fetch(value: Fetch): ...

    call = fetch.prepare(Fetch(userId=1, hook=Hook(URL, signature=b"a")))

    assert read_keys(call.message.headers).unique_label.endswith(
        '={"hook":{"signature":"a","to":null,"tries":1,"url":"https://example.com/a"},"userId":1}'
    )


def test_a_secret_of_pydantic_is_not_a_key(app):
    @app.task(name="login", unique=True)
    def login(password: SecretStr): ...

    with pytest.raises(BadArguments, match="SecretStr cannot be part of a key"):
        login.enqueue("hunter2")


def test_a_lenient_task_is_told_that_such_a_type_needs_enforced_annotations(app):
    @app.task(name="visit", annotations="warn")
    def visit(url: HttpUrl) -> str:
        return repr(url)

    (bad,) = visit.signature.find_bad_annotations()

    assert 'annotations="enforce"' in str(bad)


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
