"""A value that a class keeps out of its JSON is never stored, also not in a fix."""

from contextlib import closing, suppress
from typing import Annotated, Any

import pydantic
import pytest
from pydantic import BaseModel, Field, PlainSerializer, SecretStr

from dibs import BadArguments, Dibs
from tests.values.places import PLACES, REFUSALS, as_argument, as_result, declare
from tests.values.samples import NAN, Document

pytestmark = pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
HIDDEN = "hunter2"


class Base(BaseModel):
    load: float = 0


class Masked(Base):
    token: str

    @pydantic.field_serializer("token")
    def mask(self, _token):
        return "***"


class MaskedByAnnotation(Base):
    token: Annotated[str, PlainSerializer(lambda _: "***", when_used="json")]


class MaskedByModel(Base):
    token: str

    @pydantic.model_serializer
    def mask(self):
        return {"load": self.load, "token": "***"}


class Excluded(Base):
    token: str = Field("", exclude=True)


class Starred(Base):
    token: SecretStr


class Private(Base):
    _token: str = ""

    def __init__(self, token="", **fields):
        super().__init__(**fields)
        self._token = token


class Outer(BaseModel):
    inner: list[Base]


KINDS = [Masked, MaskedByAnnotation, MaskedByModel, Excluded, Starred, Private]
#: Each returns an annotation and a value for a class.
FORMS = {
    "alone": lambda kind: (kind, kind(token=HIDDEN)),
    "nested": lambda kind: (dict[int, list[kind | None]], {1: [None, kind(token=HIDDEN)]}),
    "with NaN": lambda kind: (kind, kind(token=HIDDEN, load=NAN)),
    "beside half an emoji": lambda kind: (tuple[str, kind], ("\ud83d", kind(token=HIDDEN))),
    "as a subclass": lambda kind: (Base, kind(token=HIDDEN)),
    "as a subclass in a model": lambda kind: (Outer, Outer(inner=[kind(token=HIDDEN)])),
    "in a loose field": lambda kind: (Document | kind, Document(extra=kind(token=HIDDEN))),
}


@pytest.fixture
def app(tmp_path):
    """Fails the test if any byte of the broker has the value."""
    with closing(Dibs(f"sqlite:///{tmp_path}/dibs.db")) as app:
        app.task(name="control")(lambda text: None).enqueue("visible")
        yield app
        stored = b"".join(file.read_bytes() for file in tmp_path.rglob("*") if file.is_file())
    assert b"visible" in stored
    assert HIDDEN.encode() not in stored


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("kind", KINDS)
def test_a_hidden_value_is_refused_in_every_place(app, kind, form):
    for send in PLACES:
        with pytest.raises(REFUSALS) as refused:
            send(app, *FORMS[form](kind))

        assert HIDDEN not in str(refused.value)


@pytest.mark.parametrize("hint", [dict, Any, int], ids=["dict", "Any", "int"])
@pytest.mark.parametrize("kind", KINDS)
def test_another_annotation_does_not_store_a_hidden_value(app, kind, hint):
    @app.task(name="lenient", annotations="warn")
    def lenient() -> hint:
        return kind(token=HIDDEN, load=NAN)

    lenient.enqueue()
    for send in (as_result, as_argument):
        for load in (0, NAN):
            with suppress(*REFUSALS):
                assert HIDDEN not in repr(send(app, hint, kind(token=HIDDEN, load=load)))


def test_a_hidden_field_with_its_default_is_no_obstacle(app):
    assert as_argument(app, Excluded, Excluded()) == [Excluded()]


def test_the_error_names_the_hidden_field(app):
    with pytest.raises(BadArguments, match=r"Masked\.token is excluded .* separately\. It is at value\[0\]\.$"):
        declare(app, lambda value: None, value=list[Masked]).enqueue([Masked(token=HIDDEN)])


def test_the_advice_for_a_secret_of_pydantic_works(app):
    login = Starred(token="public")

    with pytest.raises(BadArguments, match=r"pass a dict in place of the model, with the text from get_secret_value"):
        as_argument(app, Starred, login)

    assert as_argument(app, Starred, {"token": login.token.get_secret_value()}) == [login]
