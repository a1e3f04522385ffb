"""The option `database` on PostgreSQL."""

import pytest
from psycopg.conninfo import conninfo_to_dict

from dibs.brokers import read
from dibs.brokers.postgres import url_options
from dibs.django.databases import url_of
from tests.support.older_schemas import make_older

ENGINE = "django.db.backends.postgresql"


@pytest.fixture
def site(project, postgres_world):
    node = postgres_world.node
    database = {"ENGINE": ENGINE, "HOST": "127.0.0.1", "PORT": node.port, "NAME": postgres_world.database}
    project.configure(f"database.update({database}, USER='app')\nbackend['OPTIONS'] = {{'database': 'default'}}")
    return project


@pytest.mark.parametrize(
    ("database", "conninfo"),
    [
        (
            {"NAME": "a/b c", "USER": "me@x", "PASSWORD": "p@:/?%+ ", "HOST": "db", "PORT": 5433},
            "dbname='a/b c' user=me@x password='p@:/?%+ ' host=db port=5433",
        ),
        ({"NAME": "shop", "HOST": "/cloudsql/a:b:c", "PORT": 1}, "dbname=shop host=/cloudsql/a:b:c port=1"),
        ({"NAME": "shop", "HOST": "::1,db", "PORT": "7"}, "dbname=shop host=::1,db port=7,7"),
        ({"NAME": "shop", "HOST": "", "PORT": "7", "PASSWORD": "x"}, "dbname=shop port=7 password=x"),
        ({"NAME": "", "OPTIONS": {"service": "shop", "pool": {"max_size": 2}, "isolation_level": 4}}, "service=shop"),
        (
            {"NAME": "shop", "OPTIONS": {"sslmode": "require", "options": "-c a=b+c", "assume_role": "the owner"}},
            r"dbname=shop sslmode=require options='-c a=b+c -c role=the\\ owner'",
        ),
    ],
)
def test_dibs_connects_as_django_does(database, conninfo):
    address = read(url_of("default", {"ENGINE": ENGINE, **database}))

    assert url_options.for_libpq(address) == conninfo_to_dict(conninfo)


def test_djangos_migrate_migrates_an_older_schema(site, postgres_world):
    postgres_world.open().queues()
    make_older(postgres_world)

    site.shell('call_command("migrate", run_syncdb=True)')

    assert [queue.name for queue in postgres_world.open().queues()] == ["default"]


def test_djangos_migrate_fails_if_it_cannot_migrate_an_older_schema(site, postgres_world):
    postgres_world.open().queues()
    make_older(postgres_world)
    postgres_world.sql("REASSIGN OWNED BY app TO postgres; GRANT ALL ON SCHEMA public, dibs TO app")
    postgres_world.sql("GRANT ALL ON ALL TABLES IN SCHEMA dibs TO app")

    said = site.manage("migrate", "--run-syncdb", code=1)

    assert "must migrate the schema 'dibs'" in said
    assert "Name a schema" not in said


def test_jobs_are_part_of_the_transaction_and_other_writes_follow_it(site):
    found = site.shell("""
        from asgiref.sync import async_to_sync
        from django.db import InternalError, connection
        call_command("check", fail_level="WARNING")
        call_command("migrate", run_syncdb=True)
        def stored():
            with connection.cursor() as cursor:
                cursor.execute("SELECT count(*) FROM dibs.dibs_jobs")
                return cursor.fetchone()[0]
        early = double.enqueue(5)
        with transaction.atomic():
            double.enqueue(6)
            early.cancel()
            transaction.set_rollback(True)
        with transaction.atomic():
            Order.objects.create()
            job = count.enqueue()
            with transaction.atomic():
                async_to_sync(double.aenqueue)(3)
                inside = stored()
                transaction.set_rollback(True)
            app.control.pause("default")
            was_paused = app.control.queues()[0].is_paused
        is_paused = app.control.queues()[0].is_paused
        app.control.resume("default")
        try:
            with transaction.atomic():
                try:
                    connection.cursor().execute("SELECT 1 / 0")
                finally:
                    double.enqueue(7)
        except InternalError:
            print(inside, was_paused, is_paused, [int(done.result) for done in app.drain()])
    """)

    assert found == "3 False True [10, 1]"


def test_a_worker_runs_the_jobs(site, postgres_world):
    job_id = site.shell("with transaction.atomic(): print(double.enqueue(4).id)")

    site.manage("dibs", "worker", "-p", "1", "--burst")

    assert postgres_world.open().ledger.job(job_id).status == "done"


def test_a_cancel_by_filter_finds_the_jobs_of_its_own_transaction(site):
    found = site.shell("""
        double.enqueue(1).cancel()
        with transaction.atomic():
            job = double.enqueue(2)
            count = app.control.cancel(task=job.task)
        print(count, job.status())
    """)

    assert found == "1 cancelled"


def test_a_test_run_uses_memory_or_the_test_database_and_drops_it(site, postgres_world):
    site.configure("database['USER'] = 'postgres'")
    site.append(
        "shop/test_stored.py",
        """
        from django.db import connection, transaction
        from django.test import TestCase, TransactionTestCase
        from dibs.django import app, database_url
        from shop.tasks import double

        class InMemory(TestCase):
            def test_drain(self):
                with self.captureOnCommitCallbacks(execute=True):
                    job = double.enqueue(1)
                app.drain()
                assert (job.result(0), app.url) == (2, "memory://")

        class Stored(TransactionTestCase):
            def test_drain(self):
                app.use(database_url())
                with transaction.atomic(), connection.cursor() as cursor:
                    job = double.enqueue(2)
                    cursor.execute("SELECT id FROM dibs.dibs_jobs")
                    assert cursor.fetchall() == [(job.id,)]
                app.drain()
                assert job.result(0) == 4
        """,
    )

    assert "Ran 2 tests" in site.manage("test", "shop.test_stored")
    left = postgres_world.sql(f"SELECT datname FROM pg_database WHERE datname = 'test_{postgres_world.database}'")
    assert left == []
    assert postgres_world.sql("SELECT to_regnamespace('dibs')") == [(None,)]


def test_an_error_report_hides_the_password(project):
    project.env["DIBS_URL"] = f"postgresql:///shop?password=hunter-two&host={project.elsewhere}"
    project.configure("import os\nbackend['OPTIONS'] = {'url': os.environ['DIBS_URL'], 'handover_timeout': 0.01}")

    found = project.shell("""
        import sys
        from django.views.debug import ExceptionReporter
        try:
            double.enqueue(1)
        except Exception:
            page = ExceptionReporter(None, *sys.exc_info()).get_traceback_html()
        print("BrokerUnavailable" in page, "password=***" in page, "hunter" in page)
    """)

    assert found == "True True False"
