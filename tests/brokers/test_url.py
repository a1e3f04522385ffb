"""Broker URLs: what is read, what is refused, and that no password is ever shown."""

import traceback
from typing import Any
from urllib.parse import quote

import pydantic
import pytest
import sqlalchemy
from hypothesis import example, given, settings
from hypothesis import strategies as st

from dibs.brokers import read
from dibs.brokers.url import parse
from dibs.errors import BadURL
from dibs.model.url import mask, of_file

SECRET = "s3cr3t"


@pytest.mark.parametrize(
    ("url", "hosts"),
    [
        ("amqp://host", (("host", None),)),
        ("amqp://host:5673", (("host", 5673),)),
        ("amqp://one,two:5673,three/v", (("one", None), ("two", 5673), ("three", None))),
        ("amqp://[::1]:5673", (("::1", 5673),)),
        ("amqp://[fe80::1%25eth0]", (("fe80::1%eth0", None),)),
        ("AMQP://host", (("host", None),)),
    ],
)
def test_hosts_are_read(url: str, hosts: tuple[tuple[str, int | None], ...]) -> None:
    assert parse(url).hosts == hosts


def test_user_password_and_virtual_host_are_percent_decoded() -> None:
    address = parse("amqps://us%40er:p%40s%2Fs%3Aw@host/v%2Fh%40st?heartbeat=5&empty=")

    assert (address.user, address.password, address.path) == ("us@er", "p@s/s:w", "v/h@st")
    assert address.options == {"heartbeat": "5", "empty": ""}


@pytest.mark.parametrize(
    ("url", "path"),
    [
        ("sqlite:///dibs.db", "dibs.db"),
        ("sqlite:////srv/a b@c/dibs.db", "/srv/a b@c/dibs.db"),
        ("sqlite:///a%3Fb.db?share=1", "a?b.db"),
    ],
)
def test_a_database_file_is_read(url: str, path: str) -> None:
    assert parse(url).path == path


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("", "begin with a scheme"),
        ("dibs.db", "begin with a scheme"),
        ("amqp:/host", "begin with a scheme"),
        ("ampq://host", "'ampq'"),
        ("mysql://host", "'mysql'"),
        ("sqlite://dibs.db", "four slashes"),
        ("sqlite:///", "no database file"),
        ("sqlite:///:memory:", "memory://"),
        ("amqp://", "no host"),
        ("amqp:///vhost", "no host"),
        ("amqp://u:p@host:port", "'host:port'"),
        ("amqp://host:", "is invalid"),
        ("amqp://host:0", "is invalid"),
        ("amqp://host:65536", "is invalid"),
        ("amqp://host:²", "is invalid"),
        ("amqp://::1", "for IPv6"),
        ("amqp://ho st", "is invalid"),
        ("amqp://host\n/v", "line break"),
        ("amqp://u:p@one//;amqp://u:p@two//", "user:password@host1,host2"),
        ("amqp://one; amqp://two", "user:password@host1,host2"),
    ],
)
def test_a_typo_is_named_and_the_forms_are_shown(url: str, shown: str) -> None:
    with pytest.raises(BadURL) as caught:
        parse(url)

    assert shown in str(caught.value)


@pytest.mark.parametrize("url", [None, 7, b"amqp://host"])
def test_what_is_no_text_is_no_url(url: Any) -> None:
    with pytest.raises(BadURL, match="must be a str"):
        parse(url)


@pytest.mark.parametrize(
    ("url", "fix"),
    [
        (pydantic.PostgresDsn("postgresql://me:s3cr3t@host/shop"), "str(url)"),
        (pydantic.SecretStr("amqp://me:s3cr3t@host"), "str(url.get_secret_value())"),
        (sqlalchemy.make_url("postgresql://me:s3cr3t@host/shop"), "url.render_as_string(hide_password=False)"),
    ],
)
def test_a_url_object_is_told_the_conversion_that_keeps_its_password(url, fix):
    with pytest.raises(BadURL) as caught:
        parse(url)

    assert str(caught.value).endswith(f"Pass {fix}.")
    assert parse(eval(fix)).password == "s3cr3t"


@pytest.mark.parametrize(
    "url",
    [
        f"amqp://user:{SECRET}",
        f"amqp://user:{SECRET}/vhost",
        f"amqp://user:{SECRET}/more@host/vhost",
        f"amqp://user:12/{SECRET}@host/vhost",
        f"amqp://user:12?{SECRET}@host/vhost",
        f"amqp://user:p@12/{SECRET}@host/vhost",
        f"amqp://user:{SECRET}@host:port/vhost",
        f"amqp://user:{SECRET}@",
        f"amqp://user:{SECRET}@host\n/v",
        f"amqp://user:{SECRET} @:1",
        f"ampq://user:{SECRET}@host",
        f"user:{SECRET}@host://",
        f"amqp:user:{SECRET}@host",
        f"sqlite://user:{SECRET}@",
    ],
)
def test_no_error_shows_the_password(url: str) -> None:
    with pytest.raises(BadURL) as caught:
        parse(url)

    assert SECRET not in str(caught.value)


@pytest.mark.parametrize("name", ["hartbeat", "blocked_connection_timeout", "ledger-age", "ssl.verify", "cacert"])
@pytest.mark.parametrize("url", ["amqp://u:p@host", "sqlite:///dibs.db"])
def test_an_unknown_option_is_named(url, name):
    with pytest.raises(BadURL, match=f"unknown option '{name}'"):
        read(f"{url}?{name}=5")


PASSWORDS = st.lists(st.sampled_from([*"@@??/:#&=%,[] '\"+\\é", "%40", "heartbeat=", "key="]), max_size=6).map(
    lambda signs: SECRET + "".join(sign + SECRET * (place % 3 != 1) for place, sign in enumerate(signs))
)


@given(PASSWORDS, st.sampled_from(["amqp", "sqlite", "ampq"]), st.sampled_from(["", ":1/v", "/?heartbeat=5"]))
@example(f"a@{SECRET}?b", "amqp", "/")
@example(f"a@1?{SECRET}", "amqp", "")
@example(f"a@{SECRET}?key=", "amqp", "")
@settings(max_examples=300, derandomize=True, deadline=None)
def test_a_raw_password_is_never_shown(password, scheme, rest):
    try:
        shown = repr(read(f"{scheme}://bob:{password}@host{rest}"))
    except BadURL as error:
        shown = "".join(traceback.format_exception(error))

    assert SECRET not in shown
    assert SECRET not in mask(f"Dibs('amqp://bob@corp:{password}@host{rest}')")


@given(PASSWORDS)
@settings(derandomize=True, deadline=None)
def test_an_encoded_password_arrives_whole_and_is_never_shown(password):
    url = f"amqp://bob:{quote(password, safe='')}@host/v"

    assert read(url).password == password
    assert read(url).masked == mask(url) == "amqp://bob:***@host/v"


@pytest.mark.parametrize("form", ["{}\r\n", " {}\t", "{} ", "\ufeff{}", "{}\u200b\xa0", '"{}"\n', "' {}'"])
@pytest.mark.parametrize("url", ["sqlite:///a.db", "sqlite:///a.db?share=1", "amqp://u:p@h/v", "memory://"])
def test_blanks_and_quotes_around_a_url_are_ignored(url, form):
    assert read(form.format(url)) == read(url)


def test_blanks_and_quotes_around_hosts_and_options_are_ignored():
    assert read('amqp://a, b/v? heartbeat = 5 &ledger="off"') == read("amqp://a,b/v?heartbeat=5&ledger=off")


@pytest.mark.parametrize("value", ["²", "9" * 5000], ids=["superscript", "huge"])
def test_an_odd_heartbeat_is_a_bad_url(value):
    with pytest.raises(BadURL, match="not a number of seconds"):
        read(f"amqp://host?heartbeat={value}")


def test_a_file_whose_name_ends_in_a_blank_stays_reachable(tmp_path):
    path = tmp_path / "a.db "
    assert read(of_file(str(path))).path == str(path)

    path.touch()

    assert read(f"sqlite:///{path}").path == str(path)


def test_paths_in_options_are_made_absolute_and_may_contain_an_at_sign(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    address = read("amqps://u:p@host?cacert=ca.pem&index=/home/a@b/index.db")

    assert address.options == {"cacert": str(tmp_path / "ca.pem"), "index": "/home/a@b/index.db"}


@given(st.text(st.characters(codec="latin-1", exclude_categories=["C", "Z"], exclude_characters="/?"), min_size=8))
def test_an_address_never_shows_its_password(password: str) -> None:
    address = parse(f"amqp://user:{password}@host:5672/vhost")

    assert password not in repr(address)
    assert address.masked == "amqp://user:***@host:5672/vhost"


def test_a_masked_address_without_a_password_shows_all_but_the_query() -> None:
    assert parse("amqp://user@[::1]:1,two/v?a=b").masked == "amqp://user@[::1]:1,two/v"
    assert parse("sqlite:////srv/dibs.db?share=1").masked == "sqlite:////srv/dibs.db"


@pytest.mark.parametrize(
    "text",
    [
        f"app = Dibs('amqp://user:{SECRET}@host/v')",
        f'--url=amqp://user:{SECRET}@host and "amqps://:{SECRET}@other"',
        f"amqp://user:{SECRET}:with@signs@host",
        f"amqp://user:{SECRET}/slash@host",
        f"amqp://user:it's{SECRET}@host",
        f"amqp://user:12/{SECRET}://x@host",
        f"redis://:{SECRET}/+@host:6379/0",
        f"    log_in(user, password='{SECRET}')",
        f"    connect('host=h password={SECRET}')",
        f"    password={SECRET}",
        f"OSError: user=a, password={SECRET}",
    ],
)
def test_masking_a_text_leaves_no_password(text: str) -> None:
    masked = mask(text)

    assert SECRET not in masked
    assert "***" in masked


@pytest.mark.parametrize(
    "text",
    [
        "See https://example.org/a:b and mail a@b: amqp://host:5672/v",
        "404 for https://api:8443/users/ann@example.org and http://[::1]/@ann",
        '{"url":"http://api:80","to":"ann@example.org"}',
        '  File "shop.py", line 1, in sync\n    log_in(user, password=password)',
        pytest.param("://:" * 200_000 + "amqp://:" * 100_000, id="a long text"),
    ],
)
def test_masking_leaves_other_texts_alone(text):
    assert mask(text) == text


def test_masking_keeps_the_host_if_a_mail_address_follows():
    assert (
        mask("amqp://u:p@host/shop is down for ann@example.org")
        == "amqp://u:***@host/shop is down for ann@example.org"
    )
