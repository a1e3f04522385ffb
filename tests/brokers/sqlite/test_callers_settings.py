"""`enqueue_in` leaves the settings of the application's connection alone, unless one of them can corrupt the file."""

import sqlite3
from contextlib import closing

import pytest

from dibs import Dibs

PRAGMAS = ("wal_autocheckpoint", "busy_timeout", "synchronous", "secure_delete", "foreign_keys", "temp_store")


@pytest.mark.parametrize(("version", "changes"), [((3, 51, 2), {"wal_autocheckpoint": 0}), ((3, 51, 3), {})])
def test_only_unsafe_checkpoints_are_switched_off(tmp_path, monkeypatch, version, changes):
    monkeypatch.setattr(sqlite3, "sqlite_version_info", version)
    path = tmp_path / "shop.db"
    with closing(Dibs(f"sqlite:///{path}?share=1")) as app, closing(sqlite3.connect(path)) as connection:
        task = app.task(name="work")(lambda: None)
        connection.execute("BEGIN IMMEDIATE")
        before = {name: connection.execute(f"PRAGMA {name}").fetchone()[0] for name in PRAGMAS}

        app.enqueue_in(connection, [task.prepare()])

        assert {name: connection.execute(f"PRAGMA {name}").fetchone()[0] for name in PRAGMAS} == before | changes
