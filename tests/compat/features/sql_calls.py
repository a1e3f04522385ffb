"""Calls from SQL that no worker has seen, and a user's trigger and view that depend on dibs' two functions."""

import json
import os

import psycopg

from dibs import Limit, Unique
from tests.compat import shop
from tests.compat.shop import app, expect, result

_OBJECTS = """
CREATE TABLE pages (task text, arguments jsonb, options jsonb);
CREATE FUNCTION enqueue_page() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM dibs.dibs_enqueue(NEW.task, NEW.arguments, NEW.options);
    RETURN NULL;
END $$;
CREATE TRIGGER enqueue_page AFTER INSERT ON pages FOR EACH ROW EXECUTE FUNCTION enqueue_page();
CREATE FUNCTION enqueue_now(task text, arguments jsonb, options jsonb) RETURNS text
RETURN dibs.dibs_enqueue(task, arguments, options);
CREATE VIEW outcomes AS SELECT options ->> 'id' AS id, status, result FROM pages, dibs.dibs_job(options ->> 'id');
"""


def echo(page: int, text: str) -> str:
    shop.run()
    return text


app.task(name="sql.plain")(echo)
app.task(name="sql.unique", unique=Unique(by="page"))(echo)
app.task(name="sql.ordered", limit=Limit("pages", ordered=True).by("page"), fair="page", tags="page")(echo)


def sql(statement, parameters=None):
    with psycopg.connect(os.environ["DIBS_URL"]) as connection:
        cursor = connection.execute(statement, parameters)
        return cursor.description and cursor.fetchall()


def call(task, job_id, text, statement="INSERT INTO pages VALUES (%s, %s, %s)"):
    options = {"id": job_id, "namespace": app.namespace}
    sql(statement, [f"sql.{task}", json.dumps({"page": 1, "text": text}), json.dumps(options)])


def store():
    sql(_OBJECTS)
    call("plain", "sql-done", "done")
    shop.wait_for_status("done", "sql-done")


def store_without_worker():
    call("plain", "sql-large", "x" * 20_000)
    call("unique", "sql-unique", "first")
    call("unique", "sql-merged", "second")
    call("ordered", "sql-order-1", "1")
    call("ordered", "sql-order-2", "2")


def meet():
    call("unique", "sql-new", "third")
    call("ordered", "sql-order-3", "3", "SELECT enqueue_now(%s, %s, %s)")


ORDER = ["sql-order-1", "sql-order-2", "sql-order-3"]
RUN_AT_ONCE = ["sql-large", "sql-unique", *ORDER]


def finish():
    expect((result("sql-order-3"), shop.noted("new", "sql-order")), ("3", ORDER))
    texts = {"done": "done", "large": "x" * 20_000, "order-1": "1", "order-2": "2"}
    texts |= dict.fromkeys(["unique", "merged", "new"], "first")
    outcomes = sorted((f"sql-{name}", "done", text) for name, text in texts.items())
    shop.wait_for(lambda: sorted(sql("SELECT * FROM outcomes")), outcomes)
