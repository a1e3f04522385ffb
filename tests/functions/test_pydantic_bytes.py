"""Bytes in pydantic's models and dataclasses arrive unchanged, or are refused with a setting that works."""

import base64
import binascii
import dataclasses
import re
from contextlib import closing
from typing import Annotated, Any

import pydantic
import pytest
from pydantic import BaseModel, EmailStr

from dibs import BadArguments, Checkpoint, Dibs, JobFailed, ResultNotKept, Secret, Stream, step
from tests.support.secret_keys import OLD

ZIP, MAIL = b"PK\x03\x04\xfb\xff\xfe\xfb\xff", "info@example.com"
ADVICE = 'ser_json_bytes="base64" and val_json_bytes="base64"'
#: The settings as the message spells them.
ADVISED = dict(re.findall(r'(\w+)="(\w+)"', ADVICE))


class Other(BaseModel):
    number: int = 1


def model(config, data, field=bytes):
    kind = pydantic.create_model("File", __config__=config, content=(field, ...))
    return kind, kind(content=data)


def root_model(config, data):
    class File(pydantic.RootModel[bytes]):
        model_config = config

    return File, File(data)


def nested_model(config, data):
    inner, value = model(config, data)
    return model(config, {"a": [value]}, dict[str, list[inner]])


def keys_of_model(config, data):
    return model(config, {data: 1}, dict[bytes, int])


def mail(config, data, field=bytes):
    plain = dataclasses.make_dataclass("Mail", [("content", field), ("to", EmailStr)])
    kind = pydantic.dataclasses.dataclass(plain, config=config)
    return kind, kind(data, MAIL)


def mail_in_union(config, data):
    kind, value = mail(config, {data}, set[bytes])
    return list[kind | Other], [value]


def mail_with_validator(config, data):
    def check(content):
        if content != data:
            raise ValueError("unknown format")
        return content

    return mail(config, data, Annotated[bytes, pydantic.AfterValidator(check)])


def plain_mail(data, field=bytes):
    kind = dataclasses.make_dataclass("Mail", [("content", field), ("to", EmailStr)])
    return kind, kind(data, MAIL)


@pytest.fixture
def app(monkeypatch):
    monkeypatch.setenv("DIBS_SECRET_KEYS", OLD)
    with closing(Dibs("memory://", defaults={"retries": 0})) as app:
        yield app


def declare(app, function, **hints):
    function.__annotations__ = hints
    return app.task(name=f"task{len(app.tasks)}")(function)


def finish(app, job):
    app.drain()
    return job.result(timeout=0)


def as_argument(app, hint, value):
    seen = []
    finish(app, declare(app, lambda value: seen.append(value), value=hint).enqueue(value))  # noqa: PLW0108
    return seen[0]


def as_result(app, hint, value):
    return finish(app, declare(app, lambda: value, **{"return": hint}).enqueue())


def as_checkpoint(app, hint, value):
    task = declare(app, lambda *, saved=Checkpoint(None): saved.save(value), saved=Checkpoint[hint])
    finish(app, task.enqueue())
    return task.signature.decode_checkpoint("saved", task.signature.encode_value("saved", value))


def as_item(app, hint, value):
    stream = Stream[hint]("files")
    job = declare(app, lambda: stream.write(value)).enqueue()
    finish(app, job)
    return next(item for chunk in job.stream(stream) for item in chunk.items)


def as_step_result(app, hint, value):
    def load():
        return value

    load.__annotations__, seen = {"return": hint}, []
    finish(app, declare(app, lambda: seen.append(step(load)())).enqueue())
    return seen[0]


def as_secret(app, hint, value):
    return as_argument(app, Secret[hint], Secret(value)).value


@pytest.mark.parametrize("send", [as_argument, as_result, as_checkpoint, as_item, as_step_result, as_secret])
@pytest.mark.parametrize("build", [model, root_model, nested_model, keys_of_model, mail, mail_in_union])
@pytest.mark.parametrize("config", [{}, {"ser_json_bytes": "base64"}])
def test_binary_bytes_are_refused_with_a_setting_that_works(app, config, build, send):
    with pytest.raises((BadArguments, ResultNotKept, JobFailed), match=ADVICE) as refusal:
        send(app, *build(config, ZIP))
    hint, value = build(config | ADVISED, ZIP)

    assert send(app, hint, value) == value
    assert not re.search(r"str\(\)|PK|UEs|0xfb", str(refusal.value))


@pytest.mark.parametrize(
    ("build", "config", "data"),
    [
        (model, {"val_json_bytes": "base64"}, b"abcd"),
        (model, {"val_json_bytes": "base64"}, b"some text"),
        (model, {"ser_json_bytes": "hex", "val_json_bytes": "base64"}, ZIP),
        (mail, {}, b"some text"),
        (mail, {"val_json_bytes": "hex"}, ZIP),
        (mail, {"val_json_bytes": "hex"}, b"\0\0\0"),
        (mail_with_validator, {}, ZIP),
    ],
)
def test_bytes_that_are_read_in_another_encoding_are_refused_with_a_setting_that_works(app, build, config, data):
    with pytest.raises(BadArguments, match=ADVICE):
        as_argument(app, *build(config, data))
    hint, value = build(config | ADVISED, data)

    assert as_argument(app, hint, value) == value


@pytest.mark.parametrize("send", [as_argument, as_result, as_secret])
def test_bytes_in_a_dict_in_place_of_a_model_do_not_arrive_as_base64(app, send):
    with pytest.raises((BadArguments, ResultNotKept), match=ADVICE):
        send(app, model({}, ZIP)[0], {"content": ZIP})

    assert send(app, model(ADVISED, ZIP)[0], {"content": ZIP}).content == ZIP


def test_the_setting_of_a_subclass_does_not_help_the_annotated_class(app):
    kind, _ = model({}, ZIP)

    class Binary(kind, **ADVISED): ...

    with pytest.raises(BadArguments, match=r"the bytes in File\.content would arrive changed"):
        as_argument(app, kind, Binary(content=ZIP))


def test_bytes_that_would_be_decoded_twice_arrive_once_they_are_plain_bytes(app):
    with pytest.raises(BadArguments, match="annotate their field as plain bytes"):
        as_argument(app, *mail(ADVISED, base64.b64encode(base64.b64encode(ZIP)), pydantic.Base64Bytes))

    assert as_argument(app, *mail(ADVISED, ZIP)).content == ZIP


@pytest.mark.parametrize("send", [as_argument, as_result])
@pytest.mark.parametrize(
    ("field", "sent", "arrived"),
    [
        (bytes, {"ignored": b"\xff\xfe\x00\x01"}, b""),
        (Annotated[bytes, pydantic.AfterValidator(bytes.strip)], {"content": b"\r\n"}, b""),
        (Annotated[bytes, pydantic.AfterValidator(binascii.unhexlify)], {"content": b"6869"}, b"hi"),
        (pydantic.Base64Bytes, {"content": b"aGk="}, b"hi"),
    ],
)
@pytest.mark.filterwarnings("ignore:Parameter .* will be")
def test_a_model_may_drop_or_decode_the_bytes_of_a_dict(app, send, field, sent, arrived):
    kind = pydantic.create_model("File", __config__=ADVISED, content=(field, b""))

    assert send(app, kind, sent).content == arrived


@pytest.mark.parametrize("send", [as_argument, as_result, as_checkpoint])
@pytest.mark.parametrize(("field", "data"), [(str | bytes, ZIP), (dict[str, list[str | bytes]], {"a": [ZIP]})])
def test_bytes_in_a_union_do_not_arrive_as_base64(app, send, field, data):
    with pytest.raises((BadArguments, ResultNotKept, JobFailed), match="as plain bytes, not in a union"):
        send(app, *model(ADVISED, data, field))

    assert send(app, *model(ADVISED, "text", str | bytes)).content == "text"


def test_secret_bytes_in_a_model_with_that_setting_arrive_in_a_dict(app):
    kind, value = model(ADVISED, ZIP, pydantic.SecretBytes)

    with pytest.raises(BadArguments, match=r"is a secret.* pass a dict in place of the model"):
        as_argument(app, kind, value)

    assert as_argument(app, kind, {"content": value.content.get_secret_value()}) == value


def test_the_next_job_of_a_flow_does_not_get_changed_bytes(app):
    (kind, value), seen = mail({}, ZIP), []
    first = declare(app, lambda: value, **{"return": kind})
    second = declare(app, lambda value: seen.append(value), value=kind)  # noqa: PLW0108

    second.enqueue(first.prepare().output)
    app.drain()

    assert seen == []


def test_the_result_of_a_private_job_is_not_kept_with_changed_bytes(app):
    kind, value = mail({}, ZIP)

    @app.task(name="load", private=True)
    def load() -> kind:
        return value

    with pytest.raises(ResultNotKept):
        finish(app, load.enqueue())


@pytest.mark.parametrize(
    ("hint", "value", "stored"),
    [
        (*model({}, "é".encode()), '{"content":"é"}'),
        (*model({"ser_json_bytes": "hex", "val_json_bytes": "hex"}, b"\xfb\xff"), '{"content":"fbff"}'),
        (*model({}, b"+/8=", pydantic.Base64Bytes), '{"content":"+/8="}'),
        (*mail({}, b""), f'{{"content":"","to":"{MAIL}"}}'),
        (*plain_mail(b"\xfb\xff"), f'{{"content":"+/8=","to":"{MAIL}"}}'),
    ],
)
def test_bytes_that_arrive_keep_their_json(app, hint, value, stored):
    assert as_argument(app, hint, value) == value
    assert declare(app, lambda: value, **{"return": hint}).signature.encode_value("return", value) == stored.encode()


def test_a_validator_may_still_change_bytes(app):
    with pytest.warns(UserWarning, match="the value will be different"):
        arrived = as_argument(app, *plain_mail(b" a ", Annotated[bytes, pydantic.AfterValidator(bytes.strip)]))

    assert arrived.content == b"a"


def test_another_value_without_json_is_not_blamed_on_the_bytes(app):
    with pytest.raises(BadArguments, match=r"File\.content has no JSON form: Unable to serialize unknown type"):
        as_argument(app, *model(ADVISED, [ZIP, object()], Any))
