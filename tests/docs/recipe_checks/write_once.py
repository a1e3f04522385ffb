"""Each job fails after its commit, and so runs twice."""

import sqlite3
from contextlib import closing, contextmanager

from accounts import SCHEMA, app, credit

from dibs.testing import Sandbox


@app.around
@contextmanager
def fail_after_the_commit(job):
    yield
    if job.attempt == 1:
        raise ConnectionError


with closing(sqlite3.connect("shop.db")) as db, Sandbox(failures="raise") as sandbox:
    db.executescript(SCHEMA + "INSERT INTO accounts VALUES (1, 0);")
    for _ in range(3):
        credit.enqueue(1, 10)

    runs = sandbox.advance(3600)

    assert len(runs) == 6
    assert db.execute("SELECT balance FROM accounts").fetchone() == (30,)
