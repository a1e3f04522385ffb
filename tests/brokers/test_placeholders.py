"""No statement warns on Python 3.12.0 to 3.12.3, whose `sqlite3` takes `?1` for a named placeholder."""

import ast
import re
import runpy
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import pytest

import dibs
from dibs import Dibs
from dibs.brokers import placeholders

#: The functions whose connections run only a few statements of their own module.
WITHOUT_SHARED_STATEMENTS = [
    "deadlocks._is_writing",
    "index_file.refuse_other",
    "space.admit_separately",
]


class StrictCursor(sqlite3.Cursor):
    """Refuses numbered placeholders on every version."""

    def execute(self, statement, parameters=()):
        assert not re.search(r"\?\d", statement)
        return super().execute(statement, parameters)

    def executemany(self, statement, parameters):
        assert not re.search(r"\?\d", statement)
        return super().executemany(statement, parameters)


class StrictConnection(sqlite3.Connection):
    def cursor(self):
        return StrictCursor(self)


class WrappedCursor:
    def __init__(self, cursor):
        self._cursor = cursor

    def __getattr__(self, name):
        return getattr(self._cursor, name)


class WrappingConnection(sqlite3.Connection):
    def cursor(self):
        return WrappedCursor(super().cursor())


def double(number: int) -> int:
    return 2 * number


def connection_class_on(version):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "version_info", (*version, "final", 0))
        return runpy.run_path(placeholders.__file__)["SqliteConnection"]


@pytest.mark.parametrize("url", ["memory://", "sqlite:///{}/jobs.db"])
def test_a_job_runs_without_a_warning(tmp_path, recwarn, url):
    with closing(Dibs(url.format(tmp_path))) as app:
        job = app.task(double).enqueue(2)

        app.drain()

        assert job.result(timeout=10) == 4
    assert not [each for each in recwarn if each.category is DeprecationWarning]


@pytest.mark.parametrize("options", [{}, {"unique": True, "fair": "number", "tags": "number"}])
def test_the_programs_connection_gets_no_numbered_placeholder(tmp_path, monkeypatch, options):
    monkeypatch.setattr(placeholders, "_IS_AFFECTED", True)
    path = tmp_path / "shop.db"
    connection = sqlite3.connect(path, factory=StrictConnection)
    with closing(connection), closing(Dibs(f"sqlite:///{path}?share=1")) as app:
        task = app.task(**options)(double)

        with connection:
            jobs = app.enqueue_in(connection, [task.prepare(number) for number in (1, 2, 2)])
        app.drain()

        assert [job.result(timeout=10) for job in jobs] == [2, 4, 4]


@pytest.mark.filterwarnings("ignore:binding")
@pytest.mark.parametrize("factory", [sqlite3.Connection, WrappingConnection])
def test_the_programs_connection_may_allow_few_parameters(tmp_path, monkeypatch, factory):
    monkeypatch.setattr(placeholders, "_IS_AFFECTED", True)
    path = tmp_path / "shop.db"
    connection = sqlite3.connect(path, factory=factory)
    with closing(connection), closing(Dibs(f"sqlite:///{path}?share=1")) as app:
        task = app.task(double)
        connection.setlimit(sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER, 250)

        with connection:
            jobs = app.enqueue_in(connection, [task.prepare(number) for number in range(64)])

        assert [job.status() for job in jobs] == ["ready"] * 64


@pytest.mark.parametrize(
    ("values", "parameters", "expected"),
    [
        ("?2, ?1, ?2", "ab", "bab"),
        ("?3, ?1, ?", "abcd", "cad"),
        ("?, ?1, ?11", "abcdefghijk", "aak"),
        ("?2, '', ''", ["a", "bc"], "bc"),
        ("'it''s ?1', -- isn't it?\n ?1, '?'", "a", "it's ?1a?"),
        (":b, :a, '?1'", {"a": "x", "b": "y"}, "yx?1"),
    ],
)
def test_a_rewritten_statement_binds_the_same_values(values, parameters, expected):
    with closing(sqlite3.connect(":memory:", factory=connection_class_on((3, 12, 3)))) as connection:
        connection.execute("CREATE TABLE found (a, b, c)")

        connection.execute(f"INSERT INTO found VALUES ({values})", parameters)
        connection.executemany(f"INSERT INTO found VALUES ({values})", [parameters])

        assert connection.execute("SELECT a || b || c FROM found").fetchall() == [(expected,)] * 2


def test_other_versions_call_sqlite3_directly():
    versions = [(3, 11, 9), (3, 12, 0), (3, 12, 3), (3, 12, 4), (3, 13, 0)]

    rewriting = [each for each in versions if connection_class_on(each).execute is not sqlite3.Connection.execute]

    assert rewriting == [(3, 12, 0), (3, 12, 3)]


def test_every_connection_for_shared_statements_has_a_factory():
    without_factory = [
        f"{path.stem}.{function.name}"
        for path in Path(dibs.__file__).parent.rglob("*.py")
        if b"sqlite3.connect(" in path.read_bytes()
        for function in ast.walk(ast.parse(path.read_bytes()))
        if isinstance(function, ast.FunctionDef)
        for call in ast.walk(function)
        if isinstance(call, ast.Call) and ast.unparse(call.func) == "sqlite3.connect"
        if "factory" not in {keyword.arg for keyword in call.keywords}
    ]

    assert sorted(without_factory) == WITHOUT_SHARED_STATEMENTS, "Pass factory=SqliteConnection."
