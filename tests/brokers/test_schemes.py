"""The table of URL schemes is the only place that tells brokers apart by their scheme."""

import ast
from contextlib import closing
from pathlib import Path

import pytest

import dibs
from dibs.brokers import connect, read
from dibs.brokers.schemes import SCHEMES, Scheme
from dibs.brokers.url import parse, relative_to, scheme_of
from dibs.errors import BadURL
from dibs.model.url import mask

SOURCE = Path(dibs.__file__).parent
#: Functions and methods that compare text.
MATCHERS = {"startswith", "removeprefix", "find", "index", "match", "fullmatch", "search", "sub"}


def names_a_scheme(node):
    """Tell whether an expression contains a scheme's name or the start of its URL, or is `address.scheme`."""
    texts = [each.value for each in ast.walk(node) if isinstance(each, ast.Constant) and isinstance(each.value, str)]
    return ast.unparse(node).endswith("address.scheme") or any(
        text == name or f"{name}:" in text for text in texts for name in SCHEMES
    )


def is_scheme_test(node):
    match node:
        case ast.Compare(left=left, comparators=others):
            operands = [left, *others]
        case ast.Call(func=ast.Attribute(attr=name), args=[pattern, *_]) if name in MATCHERS:
            operands = [pattern]
        case ast.MatchValue(value=value) | ast.Match(subject=value):
            operands = [value]
        case ast.Subscript(value=table, slice=key) if ast.unparse(table) != "SCHEMES":
            operands = [key]
        case _:
            operands = []
    return any(map(names_a_scheme, operands))


def find_scheme_tests(source):
    return [node.lineno for node in ast.walk(ast.parse(source)) if is_scheme_test(node)]


def test_no_file_outside_the_brokers_tests_a_scheme():
    outside = [path for path in SOURCE.rglob("*.py") if not path.is_relative_to(SOURCE / "brokers")]

    found = [f"{path}:{line}" for path in outside for line in find_scheme_tests(path.read_text())]

    assert outside
    assert found == [], "Add a value to `Scheme` or `Capabilities`, and test that."


@pytest.mark.parametrize(
    "source",
    [
        'url.lower().startswith(("sqlite:", "other:"))',
        'name in {"amqp", "amqps"}',
        'url != "memory://"',
        "address.scheme in PORTS",
        "PORTS[address.scheme]",
        'LIMITS["sqlite" if is_file else "amqp"]',
        're.sub("^sqlite:///", folder, url)',
        'match name:\n    case "memory": pass',
    ],
)
def test_each_way_to_test_a_scheme_is_found(source):
    assert find_scheme_tests(source)


def test_one_row_adds_a_broker(monkeypatch):
    row = Scheme(
        connect=lambda address, settings: (address.hosts, address.default_port, settings.namespace),
        examples=("other://host/name",),
        options=frozenset({"schema"}),
        port=1234,
    )
    monkeypatch.setitem(SCHEMES, "other", row)

    assert connect("other://host/name?schema=a", namespace="shop") == ((("host", None),), 1234, "shop")
    assert scheme_of(' "OTHER://host" ') is row
    with pytest.raises(BadURL, match=r"unknown option 'share'\. Options of other URLs: schema\."):
        read("other://host?share=1")
    with pytest.raises(BadURL, match="names no host"):
        read("other:///name")
    with pytest.raises(BadURL, match=r"memory:// or other://host/name\."):
        read("unknown://")


@pytest.mark.parametrize("name", [name for name, scheme in SCHEMES.items() if scheme.has_server])
def test_a_password_with_blanks_is_masked_for_every_server(name):
    assert mask(f"at {name}://bob:two words@host/") == f"at {name}://bob:***@host/"


@pytest.mark.parametrize("url", ["sqlite:///jobs.db", "memory://"])
def test_a_row_agrees_with_the_capabilities_of_its_broker(url, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    with closing(connect(url)) as broker:
        assert scheme_of(url).is_shared == broker.capabilities.is_shared


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("sqlite:///jobs.db?share=1", "sqlite:////a%20b/jobs.db?share=1"),
        ("sqlite:////srv/jobs.db", "sqlite:////srv/jobs.db"),
        ("amqp://host/jobs", "amqp://host/jobs"),
    ],
)
def test_only_a_relative_file_moves_into_a_folder(url, expected):
    assert relative_to(url, b"/a b") == expected


@pytest.mark.parametrize("driver", ["aiosqlite", "pysqlite"])
def test_a_driver_of_sqlalchemy_names_the_same_sqlite_file(driver):
    url, plain = f"sqlite+{driver}:///shop.db?share=1", "sqlite:///shop.db?share=1"

    assert parse(url) == parse(plain)
    assert parse(relative_to(url, b"/srv")) == parse(relative_to(plain, b"/srv"))


def test_a_driver_that_encrypts_is_not_ignored():
    with pytest.raises(BadURL, match="Use sqlite:///file"):
        parse("sqlite+pysqlcipher:///shop.db")
