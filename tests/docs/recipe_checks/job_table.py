"""A job that is done, one that dies and one that waits each have their row."""

import sqlite3
from contextlib import closing

from job_table import app


@app.task(name="divide", retries=0)
def divide(amount: int, parts: int = 2) -> float:
    return amount / parts


divide.enqueue(10)
divide.enqueue(10, 0)
divide.using(delay=60).enqueue(4)
app.drain()

with closing(sqlite3.connect("shop.db")) as db:
    assert db.execute("SELECT status, arguments, result FROM jobs ORDER BY rowid").fetchall() == [
        ("done", "{'amount': 10, 'parts': 2}", "5.0"),
        ("dead", "{'amount': 10, 'parts': 0}", None),
        ("created", "{'amount': 4, 'parts': 2}", None),
    ]
