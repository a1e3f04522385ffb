"""The pages on enqueueing from SQL, followed with a real worker."""

import sqlite3
import subprocess
from contextlib import closing

import psycopg
import pytest
from psycopg.errors import InsufficientPrivilege

from tests.django.conftest import Project, use_postgres
from tests.docs.reader import DOCS, blocks
from tests.support.postgres_node import programs
from tests.support.sql_calls import read_job, warnings_of
from tests.support.waiting import until
from tests.support.workers import Worker
from tests.support.worlds_postgres import PostgresWorld

RECIPE = blocks((DOCS / "recipes" / "search-index.md").read_text())
UNFINISHED = "SELECT count(*) FROM dibs.dibs_states"


def start_worker(world, directory, block):
    name = block.code.split()[1]
    (directory / name).write_text(block.code)
    environment = {"DIBS_URL": world.url, "DATABASE_URL": world.url}
    return Worker(name, "-p", "1", directory=directory / "logs", env=environment, cwd=directory)


def wait_for_tasks(world):
    until(lambda: world.sql("SELECT count(*) FROM dibs.dibs_tasks") != [(0,)])


def create_trigger(world, writer):
    with psycopg.connect(world.url) as connection:
        connection.execute("CREATE TABLE documents (id integer PRIMARY KEY, body text, views integer)")
        connection.execute(RECIPE[1].code)
        connection.execute(f"GRANT ALL ON documents TO {writer.partition(':')[0]}")


def test_the_statements_of_the_page_enqueue_and_read(postgres_world, tmp_path):
    task, plain, with_options, read = blocks((DOCS / "tasks" / "other-languages.md").read_text())
    with start_worker(postgres_world, tmp_path, task) as worker, psycopg.connect(postgres_world.url) as connection:
        connection.autocommit, warnings = True, warnings_of(connection)
        worker.wait_ready()
        wait_for_tasks(postgres_world)

        ids = [connection.execute(each.code).fetchone()[0] for each in (plain, with_options, with_options)]

        until(lambda: postgres_world.sql(UNFINISHED) == [(0,)])
        assert ids[1:] == ["greet-7", None]
        assert connection.execute(read.code).fetchone() == ("done", "Hello, Ada!", None, None)
        assert read_job(connection, ids[0])[1] == "Hello, Ada!"
        assert warnings == []


def test_the_index_follows_the_changes_of_a_role_without_rights(postgres_world, tmp_path):
    world = postgres_world
    with start_worker(world, tmp_path, RECIPE[0]) as worker, world.node.role() as writer:
        worker.wait_ready()
        wait_for_tasks(world)
        create_trigger(world, writer)

        with psycopg.connect(world.url_for(user=writer)) as connection:
            connection.execute("INSERT INTO documents SELECT id, 'draft' FROM generate_series(1, 3) AS id")
            connection.execute("UPDATE documents SET body = 'final ' || id")
            connection.execute("DELETE FROM documents WHERE id = 2")

        until(lambda: world.sql(UNFINISHED) == [(0,)])
    assert world.sql("SELECT state FROM dibs.dibs_jobs") == [(4,)] * 3
    with closing(sqlite3.connect(tmp_path / "search.db")) as index:
        assert index.execute("SELECT rowid, body FROM pages ORDER BY 1").fetchall() == [
            (1, "final 1"),
            (3, "final 3"),
        ]


def test_a_role_that_fires_the_trigger_can_do_nothing_else(postgres_world):
    world = postgres_world
    world.open().queues()
    with world.node.role() as writer, psycopg.connect(world.url_for(user=writer), autocommit=True) as connection:
        create_trigger(world, writer)
        connection.execute("CREATE TEMPORARY TABLE own (id integer)")
        # If the trigger's code used this type in place of the server's, its check would run with the owner's rights.
        connection.execute("CREATE DOMAIN pg_temp.text AS pg_catalog.text CHECK (false)")

        connection.execute("INSERT INTO documents VALUES (1)")

        for statement in (
            "SELECT dibs.dibs_enqueue('other')",
            "SELECT dibs.dibs_job('any')",
            "SELECT FROM dibs.dibs_jobs",
            "CREATE TRIGGER own AFTER INSERT ON own FOR EACH ROW EXECUTE FUNCTION document_changed()",
        ):
            with pytest.raises(InsufficientPrivilege):
                connection.execute(statement)
    assert world.sql("SELECT task FROM dibs.dibs_jobs") == [("search.reindex",)]


def test_the_functions_lend_no_right_to_a_role_that_may_use_the_schema(postgres_world):
    world = postgres_world
    world.open().queues()
    world.sql("GRANT USAGE ON SCHEMA dibs TO PUBLIC")

    with world.node.role() as user, psycopg.connect(world.url_for(user=user), autocommit=True) as connection:
        for statement in ("SELECT dibs.dibs_enqueue('any')", "SELECT dibs.dibs_job('any')"):
            with pytest.raises(InsufficientPrivilege):
                connection.execute(statement)


def test_a_copy_without_jobs_keeps_the_trigger_working(postgres_world):
    world = postgres_world
    world.open().queues()
    with world.node.role() as writer, closing(PostgresWorld(world.node)) as staging:
        create_trigger(world, writer)
        world.sql("INSERT INTO documents VALUES (1)")
        dump = [programs() / "pg_dump", "--exclude-table-data=dibs.*", world.url]
        script = subprocess.run(dump, check=True, capture_output=True).stdout
        subprocess.run([programs() / "psql", "-X", staging.url], input=script, check=True, capture_output=True)

        with psycopg.connect(staging.url_for(user=writer)) as connection:
            connection.execute("UPDATE documents SET body = 'copied'")

        assert staging.sql("SELECT count(*) FROM dibs.dibs_jobs") == [(1,)]


MODEL = """
from django.db import models

class Document(models.Model):
    body = models.TextField()
"""
TASK = """
from dibs import Unique
from dibs.django import app

@app.task(unique=Unique(by="document_id", debounce=0.001))
def reindex(document_id: int) -> int:
    return document_id
"""
DATA_MIGRATION = """
from django.db import migrations

class Migration(migrations.Migration):
    dependencies = [("shop", "0002_reindex")]
    operations = [migrations.RunSQL("INSERT INTO shop_document (body) VALUES ('early')", "")]
"""


def test_the_migration_works_on_an_empty_database_and_sees_bulk_changes(postgres_world, tmp_path):
    world = postgres_world
    with Project(tmp_path) as project:
        use_postgres(project, world, world.node.port)
        project.configure("INSTALLED_APPS = ['shop', 'dibs.django']")
        (project.directory / "shop/models.py").write_text(MODEL)
        (project.directory / "shop/tasks.py").write_text(TASK)
        project.manage("makemigrations", "shop")
        project.append(RECIPE[2].code.split()[1], RECIPE[2].code)
        project.append("shop/migrations/0003_data.py", DATA_MIGRATION)

        project.manage("migrate")
        project.worker()
        wait_for_tasks(world)
        project.shell("""
            from django.db import transaction
            from shop.models import Document
            with transaction.atomic():
                Document.objects.bulk_create([Document(body="a"), Document(body="b")])
                Document.objects.filter(pk__gt=1).update(body="c")
        """)

        until(lambda: world.sql(UNFINISHED) == [(0,)])
        assert world.sql("SELECT result FROM dibs.dibs_jobs ORDER BY 1") == [(b"1",), (b"2",), (b"3",)]
        project.manage("migrate", "shop", "0001")
        assert world.sql("SELECT count(*) FROM pg_trigger WHERE tgname = 'reindex'") == [(0,)]
