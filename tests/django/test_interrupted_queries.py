"""A time limit or a cancel ends the job's query on PostgreSQL, and spares the queries that clean up."""

from contextlib import closing

import pytest

from dibs import Dibs
from tests.support.pgbouncer import PgBouncer
from tests.support.waiting import until

SLEEPING = "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'"
TASKS = """
from asgiref.sync import sync_to_async
from dibs import JobCancelled, JobTimeout
from dibs.django import app
from django.db import connection, transaction
from shop.models import Order

def plain():
    connection.cursor().execute("SELECT pg_sleep(600)")

@transaction.atomic
def atomic():
    plain()

@transaction.atomic
def fetching():
    Order.objects.create()
    list(Order.objects.extra(where=["pg_sleep(600) IS NULL"]).iterator())

def short():
    while True:
        connection.cursor().execute("SELECT pg_sleep(0.01)")

def clean_up():
    connection.cursor().execute("SELECT pg_sleep(0.6)")
    Order.objects.create()

def report(kind):
    try:
        globals()[kind]()
    except (JobCancelled, JobTimeout):
        clean_up()
        raise

async def areport(kind):
    try:
        await sync_to_async(globals()[kind])()
    finally:
        await sync_to_async(clean_up)()
"""
DRIVERS = {
    "psycopg": "",
    "psycopg2": "import sys; sys.modules['psycopg'] = None",
    "waiting-in-python": "import os; os.environ['PSYCOPG_WAIT_FUNC'] = 'wait_poll'",
}
ALL = "plain atomic fetching short"


@pytest.mark.parametrize(
    ("driver", "slots", "function", "kinds"),
    [
        ("psycopg", "1", "report", ALL),
        ("psycopg", "2", "report", ALL),
        ("psycopg", "2", "areport", "atomic"),
        ("psycopg2", "1", "report", "plain atomic"),
        ("psycopg2", "2", "report", "atomic"),
        ("waiting-in-python", "2", "report", "atomic fetching"),
    ],
)
def test_the_query_ends_and_the_job_cleans_up(project, postgres_world, tmp_path, driver, slots, function, kinds):
    url, sql = f"sqlite:///{tmp_path}/jobs.db", postgres_world.sql
    with PgBouncer(postgres_world.node.port) as pooler, closing(Dibs(url)) as app:
        project.configure(DRIVERS[driver])
        project.configure(f"""
            database.update(ENGINE="django.db.backends.postgresql", HOST="127.0.0.1", PORT={pooler.port})
            database.update(NAME="{postgres_world.database}", USER="app")
            backend["OPTIONS"] = {{"url": "{url}"}}
        """)
        (project.directory / "shop/tasks.py").write_text(f"{TASKS}\napp.task(name='report', retries=0)({function})")
        project.manage("migrate", "--run-syncdb")
        project.worker("-c", slots)
        report = app.task(name="report")(lambda kind: kind)

        for kind in kinds.split():
            job = report.enqueue(kind)
            until(lambda: sql(SLEEPING))
            job.cancel()
            until(lambda job=job: job.status() == "cancelled")
            assert sql(SLEEPING) == [], kind
        job = report.using(timeout=2).enqueue("atomic")
        until(lambda: job.status() == "dead")

        assert (job.info().runs[-1].error_class.rpartition(".")[2], sql(SLEEPING)) == ("JobTimeout", [])
        assert sql("SELECT count(*) FROM shop_order") == [(len(kinds.split()) + 1,)]
