"""Creates the tables of `schema.sql`, and builds the column lists of statements. Begins and ends no transaction."""

import re
from collections.abc import Iterable, Sequence
lazy from importlib import resources

from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.versions import Versions

SCHEMA_VERSION = 4
#: The oldest schema whose code may use this one. See `versions.py`.
OLDEST = 4
#: The last millisecond whose year has four digits.
LAST_MS = 253_402_300_799_999
#: The body of a job, for a query of dibs_jobs: the one in its row, or the one in dibs_bodies.
BODY = """CASE WHEN length(body) > 0 THEN body
ELSE coalesce((SELECT apart.body FROM dibs_bodies AS apart WHERE job = id), body) END"""


def create(connection: Connection) -> None:
    """Create all tables in a file that has none of them."""
    for statement in objects().values():
        connection.execute(statement)
    write_versions(connection)


def objects() -> dict[str, str]:
    """Return the statement that creates each table and index, in order and without comments."""
    text = resources.files("dibs.brokers.tables").joinpath("schema.sql").read_text("utf-8")
    statements = (" ".join(each.split()) for each in re.sub("--.*", "", text).split(";")[:-1])
    return {re.findall(r"dibs_\w+", statement)[0]: statement for statement in statements}


def read_versions(connection: Connection) -> Versions | None:
    """Return the row of `dibs_meta`, whichever version of dibs has written it."""
    row = connection.execute("SELECT * FROM dibs_meta").fetchone()
    return Versions(*row[:2]) if row else None


def write_versions(connection: Connection) -> None:
    """Record that the tables are those of this version."""
    connection.execute("DELETE FROM dibs_meta")
    connection.execute("INSERT INTO dibs_meta (version, oldest) VALUES (?, ?)", (SCHEMA_VERSION, OLDEST))


def write_page(connection: Connection) -> None:
    """Write a page of the file, and change no value."""
    connection.execute("UPDATE dibs_meta SET rowid = rowid + 1")


def read_time(ms: int | None) -> int | None:
    """Return a stored time, limited to the range of `datetime`."""
    return ms if ms is None or 0 <= ms <= LAST_MS else max(0, min(ms, LAST_MS))


def select_list(names: Iterable[str], **expressions: str) -> str:
    """Return the result columns for the fields of a row class. A field is a column unless it has an expression."""
    return ", ".join(expressions.get(name, name) for name in names)


def insert_into(table: str, columns: Sequence[str]) -> str:
    """Return an INSERT with one parameter per column."""
    return f"INSERT INTO {table} ({', '.join(columns)}) VALUES ({', '.join('?' for _ in columns)})"  # noqa: S608
