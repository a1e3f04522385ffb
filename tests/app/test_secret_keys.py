"""The keys of `Secret`: as people store them, when they change, and in no message."""

import base64
import subprocess
import sys
import traceback

import pytest
from cryptography.fernet import Fernet
from pydantic import SecretStr

from dibs import BadArguments, Dibs, Secret, SecretError
from dibs.testing import Sandbox
from tests.support.secret_keys import NEW, NEW_ID, OLD, OLD_ID

#: Written by fernet-go with the key `OLD`.
FROM_GO = (
    "905f28de:gAAAAABrNxySgsIX8tuKHpgsb1IWpPjDL7riJJOhjDdvZ0-ERLTaMvB7YjyzgjV1As4fK-PjngsvQ-6ltXaI7Lwp9R4030FUhGSyIH1C"
    "OY0pZgkE2bDi_4USxfHUyweTpT2mh1S87YUl"
)


@pytest.fixture
def set_keys(monkeypatch):
    yield lambda text: monkeypatch.setenv("DIBS_SECRET_KEYS", text)
    Secret.use_keys(None)


def key_of(secret):
    return secret.token.partition(":")[0]


def report_of(error):
    """Return what an error tracker sends: all chained errors, and the variables of each frame of dibs."""
    parts = []
    while error is not None:
        frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
        parts += [repr(error), *(repr(each.f_locals) for each in frames if each.f_globals["__name__"][:5] == "dibs.")]
        error = error.__cause__ or error.__context__
    return "\n".join(parts)


@pytest.mark.parametrize(
    "text",
    [
        f"{NEW},{OLD}",
        f"  {NEW},{OLD}\r\n",
        f"{NEW}, {OLD},",
        f"{NEW}\n{OLD}\n",
        f'"{NEW},{OLD}"',
        f"' {NEW}, {OLD} '",
        f"'{NEW}', '{OLD}'",
        f"\ufeff{NEW},\u00a0{OLD}",
        f"{NEW.encode()},{OLD.encode()}",
        f"{NEW.rstrip('=')},{OLD}",
        f"{base64.b64encode(base64.urlsafe_b64decode(NEW)).decode()},{OLD}",
    ],
)
def test_keys_work_as_people_store_them(set_keys, text):
    set_keys(text)

    assert key_of(Secret(1)) == NEW_ID
    assert Secret.from_token(FROM_GO).value == {"user": "ada", "password": "swördfish"}


@pytest.mark.parametrize("keys", [[NEW, OLD], (f"{NEW}\n".encode(), OLD), f"{NEW},{OLD}"])
def test_given_keys_replace_the_variable(set_keys, keys):
    set_keys("not a key")

    Secret.use_keys(keys)

    assert key_of(Secret(1)) == NEW_ID
    assert Secret.from_token(FROM_GO).value["user"] == "ada"


@pytest.mark.parametrize("invalid", [OLD[:-5], OLD + "x", OLD[1:], "swordfish", OLD.encode().hex()])
@pytest.mark.parametrize("way", ["task", "secret", "use_keys"])
def test_an_invalid_key_is_refused_without_showing_any(set_keys, invalid, way):
    set_keys(f"{NEW},{invalid}")
    start = {
        "task": lambda: Dibs("memory://").task(name="plain")(lambda: None),
        "secret": lambda: Secret("swordfish"),
        "use_keys": lambda: Secret.use_keys([NEW, invalid]),
    }

    with pytest.raises(SecretError, match=r"^Key 2 of .* is invalid.* To make one: python -c") as raised:
        start[way]()

    assert not [text for text in (NEW[:20], invalid[:20], "swordfish") if text in report_of(raised.value)]


@pytest.mark.parametrize("keys", [[], [""], [None], 7])
def test_a_vault_that_returns_nothing_leaves_the_earlier_keys(set_keys, keys):
    Secret.use_keys([OLD])

    with pytest.raises(SecretError):
        Secret.use_keys(keys)

    assert key_of(Secret(1)) == OLD_ID


def test_the_suggested_command_makes_a_key(set_keys):
    with pytest.raises(SecretError, match="There is no key") as raised:
        Secret("swordfish")
    code = str(raised.value).partition("python -c ")[2].strip('"')

    set_keys(subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout)

    assert Secret("a").value == "a"
    assert "swordfish" not in report_of(raised.value)


def test_a_missing_key_is_named_by_its_id(set_keys):
    set_keys(NEW)

    with pytest.raises(SecretError, match=f"needs the key {OLD_ID}, but this process has {NEW_ID}") as raised:
        _ = Secret.from_token(FROM_GO).value

    assert NEW[:20] not in report_of(raised.value)


def test_a_token_is_fernet_around_json(set_keys):
    set_keys(OLD)
    foreign = Fernet(OLD).encrypt_at_time(b'"a"', 1).decode()

    assert Fernet(OLD).decrypt(Secret("a").token.removeprefix(f"{OLD_ID}:")) == b'"a"'
    assert Secret.from_token(f"{OLD_ID}:{foreign.rstrip('=')}\n").value == "a"


@pytest.mark.parametrize(
    ("token", "cause"),
    [
        (FROM_GO[:-8], "is damaged"),
        (FROM_GO.replace("8tuK", "8tuk"), "is damaged"),
        (f"{OLD_ID}:{Fernet(OLD).encrypt(b'swordfish').decode()}", "is not JSON"),
        ("swordfish", r"takes the \.token"),
        (None, r"takes the \.token"),
    ],
    ids=["cut", "changed", "no JSON", "plain text", "None"],
)
def test_a_bad_token_is_refused_without_showing_it(set_keys, token, cause):
    set_keys(OLD)

    with pytest.raises(SecretError, match=cause) as raised:
        _ = Secret.from_token(token).value

    assert not [text for text in (OLD[:20], "swordfish") if text in report_of(raised.value)]


@pytest.mark.parametrize("value", [{"swordfish": object()}, ["swordfish", iter(())]])
def test_a_value_without_json_is_refused_without_showing_it(set_keys, value):
    set_keys(OLD)

    with pytest.raises(BadArguments, match="cannot be sent") as raised:
        Secret(value)

    assert "swordfish" not in report_of(raised.value)


def test_only_a_sandbox_without_keys_has_a_temporary_one(set_keys):
    with Sandbox():
        with Sandbox():
            inner = Secret("a")
        assert key_of(Secret("a")) == key_of(inner)
    with pytest.raises(SecretError, match="There is no key"):
        Secret("a")
    set_keys(OLD)

    with Sandbox():
        assert key_of(Secret("a")) == OLD_ID
    assert inner.value == "a"


def test_a_missing_library_is_named_with_its_command(set_keys):
    set_keys(OLD)
    code = "import sys, dibs; sys.modules['cryptography'] = None; dibs.Secret(1)"

    ran = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)

    assert "SecretError: Secret needs the package cryptography" in ran.stderr
    assert "pip install 'cryptography>=" in ran.stderr


def test_a_good_key_in_another_form_is_not_called_invalid(set_keys):
    wrapped, listed = SecretStr(NEW), f'["{NEW}", "{OLD}"]'
    set_keys(listed)

    with pytest.raises(SecretError, match=r"JSON list\. Remove the brackets.* commas") as in_list:
        Secret(1)
    with pytest.raises(SecretError, match=r"has type SecretStr.* get_secret_value\(\)\.$") as in_wrapper:
        Secret.use_keys(wrapped)

    assert NEW[:20] not in f"{in_list.value} {in_wrapper.value}"
    set_keys(listed.strip("[]"))
    assert key_of(Secret(1)) == NEW_ID
    Secret.use_keys(wrapped.get_secret_value())
    assert key_of(Secret(1)) == NEW_ID
