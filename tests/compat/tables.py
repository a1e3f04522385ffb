"""Looks into the tables of a release on SQLite or PostgreSQL."""

import sqlite3
from contextlib import closing

_IF_EMPTY = "SELECT '{0}' WHERE NOT EXISTS (SELECT 1 FROM {0})"


def sql(world, statement):
    if world.name == "postgres":
        with world.connect(options="-c search_path=dibs") as connection:
            cursor = connection.execute(statement)
            return cursor.description and cursor.fetchall()
    with closing(sqlite3.connect(world.path, timeout=60, autocommit=True)) as connection:
        return connection.execute(statement).fetchall()


def find_empty(world):
    """Return the names of dibs' tables that have no row."""
    return {name for (name,) in sql(world, " UNION ".join(map(_IF_EMPTY.format, _names(world))))}


def read_all(world):
    """Return the rows of each table."""
    return {name: sorted(map(repr, sql(world, f"SELECT * FROM {name}"))) for name in _names(world)}


def _names(world):
    listing = {
        "postgres": "SELECT tablename FROM pg_tables WHERE schemaname = 'dibs'",
        "sqlite": "SELECT name FROM sqlite_schema WHERE type = 'table'",
    }
    return [name for (name,) in sql(world, listing[world.name])]
