"""`Secret` in arguments, results, checkpoints and flows, and the places that refuse it."""

import copy
import datetime as dt
import enum
import pickle
import re
from collections import deque
from contextlib import closing
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, NamedTuple, TypedDict

import msgspec
import pydantic
import pytest

from dibs import (
    BadArguments,
    BadOption,
    Checkpoint,
    Dead,
    Dibs,
    Ended,
    Every,
    Header,
    JobFailed,
    Limit,
    Retry,
    Secret,
    SecretError,
)
from dibs.testing import Sandbox
from tests.support.secret_keys import NEW, OLD, OLD_ID

WORD, DAY = "swordfish", dt.date(2030, 1, 1)


@dataclass
class Login:
    user: str
    password: str


@dataclass
class Account:
    number: int
    password: Secret[str]


class AccountStruct(msgspec.Struct):
    password: Secret[str]


class AccountDict(TypedDict):
    password: Secret[str]


class AccountTuple(NamedTuple):
    password: Secret[str]


@dataclass
class Strong:
    password: str

    def __post_init__(self):
        raise ValueError(f"{self.password} is weak")


class Fish(enum.Enum):
    COD = "cod"


class Card(pydantic.BaseModel):
    number: int
    note: Any = None


class Masked(pydantic.BaseModel):
    password: str = pydantic.Field(default="", exclude=True)


class Hidden(pydantic.BaseModel):
    password: pydantic.SecretStr


class WithField(pydantic.BaseModel):
    password: Secret[str]


class Dated(TypedDict):
    name: str
    data: bytes
    day: dt.date


@dataclass
class Mailbox:
    address: pydantic.EmailStr
    password: Secret[str]


@pytest.fixture
def app(monkeypatch):
    monkeypatch.setenv("DIBS_SECRET_KEYS", OLD)
    with closing(Dibs("memory://", defaults={"retries": 0})) as app:
        yield app


def declare(app, hint, name="task", **options):
    """Return a task with one parameter, whose arguments are added to its `received`."""

    def function(login):
        received.append(login)

    received, function.__annotations__ = [], {"login": hint}
    task = app.task(name=name, **options)(function)
    task.received = received
    return task


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (str, WORD),
        (int, 1234),
        (bytes, b"\xff\x00"),
        (str | None, None),
        (Decimal, Decimal("1.10")),
        (Path, Path("/a")),
        (Login, Login("ada", WORD)),
        (list[Login | None], [Login("ada", WORD), None]),
        (dict[int, dt.date], {1: DAY}),
        (tuple[str, dt.date], (WORD, DAY)),
        (set[Fish], {Fish.COD}),
        (dict, {"a": 1, "b": [WORD]}),
        (Card, Card(number=1)),
        (pydantic.EmailStr, "ada@example.com"),
        (Annotated[str, ["unhashable"]], WORD),
    ],
)
def test_a_secret_holds_any_value_of_an_argument(app, hint, value):
    task, secret = declare(app, Secret[hint]), Secret(value)

    job = task.enqueue(secret)
    app.drain()

    assert task.received[0].value == secret.value == value
    assert task.received[0].token == secret.token
    assert msgspec.json.decode(job.info().body)["args"] == [{"dibs-secret": secret.token}]


@pytest.mark.parametrize(
    ("hint", "wrap"),
    [
        (Secret, lambda secret: secret),
        (Secret[str] | None, lambda secret: secret),
        (list[Secret[str]], lambda secret: [secret]),
        (dict[str, Secret[str]], lambda secret: {"a": secret}),
        (Account, lambda secret: Account(7, secret)),
        (AccountStruct, AccountStruct),
        (AccountDict, lambda secret: {"password": secret}),
        (AccountTuple, AccountTuple),
        (Mailbox, lambda secret: Mailbox("ada@example.com", secret)),
    ],
)
@pytest.mark.parametrize("annotations", ["enforce", "warn"])
def test_wherever_a_secret_can_stand_a_plain_value_and_a_key_are_refused(app, hint, wrap, annotations):
    task, secret = declare(app, hint, annotations=annotations), Secret(WORD)

    task.enqueue(wrap(secret))
    app.drain()

    assert task.received == [wrap(secret)]
    assert not task.signature.find_bad_annotations()
    with pytest.raises(BadArguments, match=r"Parameter 'login'.*got a plain value.*Secret\(value\)") as raised:
        task.enqueue(wrap(WORD))
    assert WORD not in str(raised.value)
    with pytest.raises(BadOption, match="cannot use parameter 'login', which has a Secret"):
        declare(app, hint, "other", unique=True, annotations=annotations)


class First(msgspec.Struct, tag=True, array_like=True):
    host: str
    password: Secret[str]


class Second(msgspec.Struct, tag=True, array_like=True):
    host: str
    user: str


@pytest.mark.parametrize(
    ("hint", "wrap"),
    [
        (Account, Account),
        (Annotated[Account | None, "a"], Account),
        (tuple[int, Secret[str]], lambda output, secret: (output, secret)),
        (list[Secret[str] | None], lambda output, secret: [output, None, secret]),
        (dict[str, Secret[str]], lambda output, secret: {"a": output, "b": secret}),
        (list[First | Second], lambda output, secret: [Second(output, "ada"), First(output, secret)]),
    ],
)
def test_a_plain_value_is_refused_beside_a_placeholder(app, hint, wrap):
    task, first = declare(app, hint), declare(app, int, "first")

    def parent():
        return wrap(first.prepare(1).output, WORD)

    parent.__annotations__ = {"return": hint}
    app.task(name="parent")(parent).enqueue()
    (dead,) = app.drain()

    assert "got a plain value" in dead.error
    with pytest.raises(BadArguments, match=r"Parameter 'login'.*got a plain value"):
        task.prepare(wrap(first.prepare(1).output, WORD))
    task.prepare(wrap(first.prepare(1).output, Secret(WORD)))


def test_a_lenient_task_refuses_a_plain_value_among_its_other_keywords(app):
    @app.task(name="task", annotations="warn")
    def task(**passwords: Secret[str]): ...

    with pytest.raises(BadArguments, match="got a plain value"):
        task.enqueue(mail=WORD)


def test_a_secret_shows_only_its_key_and_can_be_copied(app):
    secret = Secret(Login("ada", WORD))

    assert repr(secret) == f"{secret}" == f"<secret, key {OLD_ID}>"
    assert WORD.encode() not in pickle.dumps(secret)
    assert pickle.loads(pickle.dumps(secret)).value == copy.deepcopy(secret).value == Login("ada", WORD)
    assert len({secret, Secret.from_token(secret.token), Secret(Login("ada", WORD))}) == 2


def test_a_secret_passes_through_a_flow_a_fan_out_and_a_checkpoint(app):
    @app.task(name="make")
    def make(*, saved: Checkpoint[Secret[Login] | None] = Checkpoint(None)) -> Secret[Login]:
        if saved.value is None:
            saved.save(Secret(Login("ada", WORD)))
        return saved.value

    @app.task(name="read")
    def read(login: Secret[Login], end: Ended[Secret[Login]], more: list[Secret[Login]]) -> list[Login]:
        return [each.value for each in (login, end.result(), *more)]

    @app.task(name="parent")
    def parent() -> Secret[Login]:
        return make.prepare().output

    with Sandbox(interrupts=True) as sandbox:
        call = parent.prepare()
        job = read.enqueue(call.output, call.ended, [call.output, Secret(Login("ada", WORD))])
        sandbox.drain()

        assert job.result(0) == [Login("ada", WORD)] * 4
        assert app.job(call.id).result(0).value == Login("ada", WORD)


def test_a_retry_and_a_hook_get_the_same_token(app):
    seen = []
    app.on_enqueue(lambda headers, call: seen.append(call.arguments["password"]))

    @app.task(name="task", retries=2)
    def task(password: Secret[str]):
        seen.append(password)
        raise Retry(delay=0)

    task.enqueue(secret := Secret(WORD))
    app.drain()

    assert seen == [secret] * 4


def test_the_other_parameters_give_keys_and_tags(app):
    @app.task(
        name="task", unique="account", tags="account", fair="account", limit=Limit("l", running=1).by("account")
    )
    def task(account: int, password: Secret[str]): ...

    first, second = (task.enqueue(7, Secret(WORD)) for _ in range(2))

    assert (first.id, first.info().tags) == (second.id, {"account": "7"})


KEYED = [{"unique": "login"}, {"unique": True}, {"fair": "login"}, {"limit": Limit("api", running=1).by("login")}]


@pytest.mark.parametrize("options", [*KEYED, {"tags": "login"}], ids=str)
def test_a_key_or_a_tag_of_a_secret_is_refused_as_soon_as_its_annotation_is_known(app, options, monkeypatch):
    with pytest.raises(BadOption, match=r"Task task: \w+= cannot use parameter 'login'"):
        declare(app, Secret[str], **options)
    task = declare(app, "DefinedLater", **options)
    monkeypatch.setitem(globals(), "DefinedLater", Account)

    with pytest.raises(BadArguments, match=r"(?i)'login'.* secret"):
        task.enqueue(Account(7, Secret(WORD)))
    with pytest.raises(BadOption, match="cannot use parameter 'login'"):
        task.signature.resolve()  # as a worker does at its start
    assert not app.jobs().jobs


@pytest.mark.parametrize("options", KEYED, ids=str)
def test_the_text_of_a_token_is_refused_in_a_key(app, options):
    task, token = declare(app, str, **options), Secret(WORD).token

    with pytest.raises(BadArguments, match="'login' has a secret, so it cannot be part of a key"):
        task.enqueue(token)
    task.enqueue(token.replace(OLD_ID, "0" * 8))  # another program's


def test_a_secret_is_refused_in_the_options_of_a_call(app):
    task, secret = declare(app, int, unique=Header("session")), Secret(WORD)
    app.queue("raw")

    for key in (secret, secret.token, Account(7, secret), deque([secret])):
        with pytest.raises(BadArguments, match="cannot be part of a key"):
            task.using(key=key).enqueue(1)
    with pytest.raises(BadArguments, match="cannot be part of a key"):
        task.using(headers={"session": secret.token}).enqueue(1)
    with pytest.raises(BadArguments, match="Tag 'a': A Secret cannot be a tag"):
        task.using(tags={"a": [secret]}).enqueue(1)
    with pytest.raises(BadArguments, match=r"Header 'a'.*Pass its \.token"):
        task.using(headers={"a": secret})
    with pytest.raises(BadArguments, match=r"Header 'a'.*Pass its \.token"):
        app.send("raw", "", headers={"a": [secret]})
    app.on_enqueue(lambda headers: headers.update(session=secret.token))
    with pytest.raises(BadArguments, match="cannot be part of a key"):
        task.enqueue(1)


@pytest.mark.parametrize(
    ("hint", "wrap"),
    [
        (str, lambda secret: secret),
        (Any, lambda secret: secret),
        (dict, lambda secret: secret),
        (list, lambda secret: [secret]),
        (Login, lambda secret: Login("ada", secret)),
        (Card, lambda secret: {"number": 1, "note": secret}),
    ],
)
@pytest.mark.parametrize("has_input", [False, True])
def test_a_secret_without_its_annotation_is_refused(app, hint, wrap, has_input):
    task = declare(app, hint).using(after=[declare(app, int, "first").prepare(1)] * has_input)

    with pytest.raises(BadArguments, match=r"Parameter 'login'.*A Secret needs an annotation such as Secret\[str\]"):
        task.enqueue(wrap(Secret(WORD)))


@pytest.mark.parametrize(
    ("hint", "value"),
    [(int, WORD), (Fish, WORD), (Strong, {"password": WORD}), (Card, {"number": WORD}), (dict[int, int], {WORD: 1})],
)
def test_a_value_that_does_not_fit_is_never_quoted(app, hint, value):
    with pytest.raises(BadArguments, match=r"Parameter 'login' of task task: its secret is annotated") as refused:
        declare(app, Secret[hint]).enqueue(Secret(value))
    declare(app, Secret[Any], "changed").enqueue(Secret(value))
    del app.tasks["changed"]
    task = declare(app, Secret[hint], "changed")
    app.drain()

    with pytest.raises(SecretError, match=f"A secret of key {OLD_ID} is annotated Secret") as failed:
        _ = task.received[0].value

    assert WORD not in f"{refused.value} {failed.value}"
    assert refused.value.__context__ is failed.value.__context__ is None


@pytest.mark.parametrize(
    "value", [{WORD: DAY, 7: (WORD, b"\xff")}, [WORD, float("inf")], WORD + "\udc80"], ids=["dict", "inf", "text"]
)
def test_the_value_of_a_secret_arrives_as_it_was_and_no_part_of_it_is_stored_plain(app, value):
    task = declare(app, Secret[Any])

    job = task.enqueue(Secret(value))
    app.drain()

    assert task.received[0].value == value == Secret(value).value
    assert not re.search(rb"swordfish|c3dvcmRmaXNo|tuple|float", job.info().body)


@pytest.mark.parametrize(("hint", "value"), [(bytes, WORD + "abc"), (Masked, Masked(password=WORD))])
def test_a_value_that_would_change_is_refused_without_its_data(app, hint, value):
    with pytest.raises(BadArguments, match=r"(?i)secret") as refused:
        declare(app, Secret[hint]).enqueue(Secret(value))

    assert WORD not in str(refused.value)


def test_an_exact_annotation_restores_mixed_values_without_a_warning(app):
    task, value = declare(app, Secret[Dated]), {"name": WORD, "data": b"a", "day": DAY}

    task.enqueue(Secret(value))
    app.drain()

    assert task.received[0].value == value


@pytest.mark.parametrize(("hint", "field"), [(Login, "user"), (Card, "number")])
def test_a_missing_field_is_named(app, hint, field):
    with pytest.raises(BadArguments, match=f"field [`']{field}[`']"):
        declare(app, Secret[hint]).enqueue(Secret({"password": WORD}))


def test_a_secret_cannot_be_a_placeholder_or_stand_where_no_annotation_names_it(app):
    task = declare(app, Card)

    with pytest.raises(BadArguments, match="cannot encrypt the output of a prepared call"):
        Secret([task.prepare(Card(number=1)).output])
    with pytest.raises(BadArguments, match=r"needs an annotation.* login\.note"):
        task.enqueue(Card(number=1, note=Secret(WORD)))
    with pytest.raises(BadArguments, match=r"SecretStr at value\.password cannot be sent"):
        Secret(Hidden(password=WORD))


def test_a_field_of_a_model_may_be_a_secret(app):
    task = declare(app, WithField)

    task.enqueue(WithField(password=Secret(WORD)))
    app.drain()

    assert task.received[0].password.value == WORD


def test_a_schedule_with_a_secret_can_be_put_but_not_declared(app):
    task = declare(app, Secret[str])

    with pytest.raises(BadOption, match=r"each worker would declare another token.*schedules\.put"):
        app.schedules.declare("nightly", Every(hours=24), task.prepare(Secret(WORD)))
    app.schedules.put("nightly", Every(hours=24), task.prepare(Secret(WORD)))
    app.schedules.run("nightly")
    app.drain()

    assert task.received[0].value == WORD


def test_a_text_parameter_refuses_the_secret_output_of_a_flow(app):
    make = app.task(name="make")(lambda: Secret(WORD))

    declare(app, str).enqueue(make.prepare().output)
    dead = app.drain()[-1]

    assert dead.reason == "bad-arguments"
    assert "it has a dibs.secret.Secret" in dead.error


@pytest.mark.parametrize(
    ("hint", "value"), [(Secret[str], WORD), (Secret[int], 1234), (Mailbox, Mailbox("ada@example.com", WORD))]
)
def test_a_plain_result_for_a_secret_is_not_stored(app, hint, value):
    @app.task(name="task")
    def task() -> hint:
        return value

    job = task.enqueue()
    app.drain()

    with pytest.raises(JobFailed, match="got a plain value"):
        job.result(0)
    assert job.info().result is None


@pytest.mark.parametrize("make", [lambda: WORD, lambda: Secret(7)], ids=["plain", "misfit"])
def test_a_checkpoint_refuses_what_it_could_not_restore(app, make):
    @app.task(name="task")
    def task(*, saved: Checkpoint[Secret[str] | None] = Checkpoint(None)):
        saved.save(make())

    job = task.enqueue()
    (dead,) = app.drain()

    assert "BadArguments: Parameter 'saved'" in dead.error
    assert not job.info().checkpoints


def test_plain_values_of_older_jobs_arrive_as_secrets_with_one_warning(app, caplog):
    older = declare(app, dict)
    for number in (1, 2):
        older.enqueue({"number": number, "password": WORD})
    older.enqueue({"number": 3, "password": 3})
    del app.tasks["task"]
    task = declare(app, Account)

    outcomes = app.drain()

    assert [(each.number, each.password.value) for each in task.received] == [(1, WORD), (2, WORD)]
    assert [each.reason for each in outcomes if isinstance(each, Dead)] == ["bad-arguments"]
    assert caplog.text.count("stays unencrypted") == 1


def test_an_older_result_checkpoint_and_schedule_survive_the_new_annotation(app, monkeypatch):
    @app.task(name="task", retries=1)
    def before(password: str, *, saved: Checkpoint[str] = Checkpoint("")) -> str:
        saved.save(password)
        if password == WORD:
            raise Retry(delay=5)
        return password

    def after(password: Secret[str], *, saved: Checkpoint[Secret[str] | None] = Checkpoint(None)) -> Secret[str]:
        return saved.value

    with Sandbox() as sandbox:
        jobs = [before.enqueue("done"), before.enqueue(WORD)]
        app.schedules.put("nightly", Every(hours=24), before.prepare(WORD))
        sandbox.drain()
        del app.tasks["task"]
        app.task(name="task")(after)
        sandbox.advance(5)
        sandbox.drain()

        assert [job.result(0).value for job in jobs] == ["done", WORD]
    app.schedules.put("nightly", Every(hours=24), before.prepare(WORD))
    monkeypatch.delenv("DIBS_SECRET_KEYS")
    assert app.schedules.get("nightly").error is None


def test_an_enqueue_needs_the_key_of_a_token(app, monkeypatch):
    task, secret = declare(app, Secret[str]), Secret(WORD)
    monkeypatch.setenv("DIBS_SECRET_KEYS", NEW)

    with pytest.raises(SecretError, match=OLD_ID):
        task.enqueue(secret)


def test_the_sandbox_says_why_an_equal_secret_is_not_found():
    with closing(Dibs("memory://")) as app, Sandbox() as sandbox:
        task = declare(app, Secret[str])
        task.enqueue(Secret(WORD))

        assert sandbox.assert_enqueued(task).arguments["login"].value == WORD
        with pytest.raises(AssertionError, match=r"compare its \.value"):
            sandbox.assert_enqueued(task, Secret(WORD))


def send_as_json(app, hint, value):
    """Run a job from a producer that does not know the annotation, and return the task and the outcome."""
    declare(app, Any).enqueue(msgspec.Raw(msgspec.json.encode(value)))
    del app.tasks["task"]
    return declare(app, hint), app.drain()[0]


@pytest.mark.parametrize(
    ("hint", "wrap"),
    [
        (Secret[str], lambda token: token),
        (Secret[int], lambda token: token),
        (Secret[str] | None, lambda token: f" {token}\n"),
        (Secret[str], lambda token: token.partition(":")[2]),
        (Secret[str], lambda token: f'{{"dibs-secret": "{token}"}}'),
        (Secret, lambda token: {"secret": token}),
        (Secret[dict], lambda token: {"password": {"dibs-secret": token}}),
        (Secret[Login], lambda token: {"user": "ada", "password": token}),
        (list[Account], lambda token: [{"number": 1, "password": token}]),
        (Mailbox, lambda token: {"address": "ada@example.com", "password": token}),
    ],
)
def test_a_token_does_not_become_the_value_of_a_secret(app, hint, wrap):
    task, dead = send_as_json(app, hint, wrap(Secret(WORD).token))

    assert (task.received, dead.reason) == ([], "bad-arguments")
    assert '{"dibs-secret": "ID:TOKEN"}' in dead.error
    assert "gAAAAA" not in dead.error


def test_an_older_plain_value_may_have_a_secret_or_resemble_a_token(app):
    token = Secret(WORD).token
    texts = [f"https://example.com/?t={token}", "gAAAAAB", "00000000:gAAAAAB"]
    account = {"number": 1, "password": {"dibs-secret": token}}

    task, _ = send_as_json(app, tuple[Secret[list[str]], Secret[Account]], [texts, account])

    assert task.received[0][0].value == texts
    assert task.received[0][1].value.password.value == WORD


def test_a_token_from_python_is_refused_with_advice_that_works(app):
    @app.task(name="task")
    def task(password: Secret[str], *, saved: Checkpoint[Secret[str] | None] = Checkpoint(None)) -> Secret[str]:
        return password

    token, signature = Secret(WORD).token, task.signature
    stored = msgspec.json.encode(token)
    for use in (
        lambda: task.enqueue(token),
        lambda: signature.result.write_result(token),
        lambda: signature.place_of("saved").write_item(token),
        lambda: signature.result.read_item(stored),
        lambda: signature.place_of("saved").read_item(stored),
    ):
        with pytest.raises(BadArguments, match=r"pass Secret\.from_token\(text\)"):
            use()
    jobs = [task.enqueue(Secret.from_token(token)), task.enqueue({"dibs-secret": token})]
    app.drain()

    assert [job.result(0).value for job in jobs] == [WORD, WORD]
