"""The advice of the pages on PostgreSQL, followed with the real tools."""

import subprocess
from contextlib import closing

import pytest
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import MetaData, NullPool, create_engine

from dibs import Dibs
from dibs.cli.main import main
from tests.django.conftest import Project
from tests.docs.reader import DOCS, blocks
from tests.support.postgres_node import programs


def example(word):
    text = "".join((DOCS / folder / "postgresql.md").read_text() for folder in ("production", "reference"))
    (code,) = [block.code for block in blocks(text) if word in block.code]
    return code


@pytest.mark.filterwarnings("ignore:Did not recognize type")
@pytest.mark.parametrize(("driver", "schema"), [("psycopg", "dibs"), ("psycopg2", "public")])
def test_alembic_creates_the_schema_and_does_not_drop_it(postgres_world, tmp_path, capsys, driver, schema):
    url, names = f"{postgres_world.url}?schema={schema}", {"__file__": tmp_path / "migration.py"}
    main(["schema", "--url", url])
    (tmp_path / "dibs.sql").write_text(capsys.readouterr().out)
    exec(example("def upgrade") + example("def include_name"), names)
    engine = create_engine(postgres_world.url.replace("://", f"+{driver}://"), poolclass=NullPool)

    with engine.begin() as connection:
        with Operations.context(MigrationContext.configure(connection)):
            names["upgrade"]()
        connection.exec_driver_sql("CREATE TABLE orders (id integer)")

        def dropped(**options):
            changes = compare_metadata(MigrationContext.configure(connection, opts=options), MetaData())
            return {change[1].name for change in changes if change[0] == "remove_table"}

        assert ("dibs_calls" in dropped()) == (schema == "public")
        assert "dibs_calls" in dropped(include_schemas=True)
        assert dropped(include_schemas=True, include_name=names["include_name"]) == {"orders"}
    assert main(["queues", "--url", url]) == 0


def test_a_backup_role_needs_the_grant_or_the_exclusion(postgres_world):
    postgres_world.open().queues()
    with postgres_world.node.role() as user:

        def dump(*options):
            command = [programs() / "pg_dump", *options, postgres_world.url_for(user=user)]
            return subprocess.run(command, capture_output=True, text=True, check=False)

        assert "permission denied for schema dibs" in dump().stderr
        assert dump("--exclude-schema=dibs").returncode == 0
        postgres_world.sql(example("GRANT pg_read").replace("backup", user.partition(":")[0]))
        assert "COPY dibs.dibs_calls" in dump().stdout


def test_the_setting_keeps_private_arguments_out_of_the_servers_log(postgres_world):
    node, role = postgres_world.node, f"app IN DATABASE {postgres_world.database}"
    postgres_world.open().queues()
    postgres_world.sql(f"ALTER ROLE {role} SET log_min_duration_statement = 0")

    def is_logged(card):
        with closing(Dibs(postgres_world.url)) as app:
            call = app.task(name="pay", private=True)(lambda card: None).prepare(card)
            app.enqueue_many([call])
            app.drain()
        return call.message.body.hex() in node.log()

    assert is_logged("4111-1111")
    postgres_world.sql(example("log_parameter_max_length").replace("shop", role))
    assert not is_logged("5500-0004")


def test_each_job_runs_in_the_schema_of_its_tenant(postgres_world, tmp_path):
    with Project(tmp_path) as site:
        site.configure(f"""
            database.update(ENGINE="django_tenants.postgresql_backend", HOST="127.0.0.1", USER="app", CONN_MAX_AGE=60)
            database.update(PORT={postgres_world.node.port}, NAME="{postgres_world.database}")
            DATABASE_ROUTERS = ["django_tenants.routers.TenantSyncRouter"]
            SHARED_APPS = ["django_tenants", "django.contrib.contenttypes", "customers", "dibs.django"]
            TENANT_APPS = ["shop"]
            INSTALLED_APPS = SHARED_APPS + TENANT_APPS
            TENANT_MODEL, TENANT_DOMAIN_MODEL = "customers.Customer", "customers.Domain"
            backend["OPTIONS"] = {{"database": "default"}}
        """)
        site.append("customers/__init__.py", "")
        site.append(
            "customers/models.py",
            """
            from django_tenants.models import DomainMixin, TenantMixin
            class Customer(TenantMixin): ...
            class Domain(DomainMixin): ...
            """,
        )
        site.append("shop/tasks.py", example("schema_context"))
        site.append(
            "shop/tasks.py",
            """
            @app.task
            def stray(): connection.set_schema("acme")
            @app.task
            def where(): return connection.schema_name
            @app.task
            def fan_out(): return count.prepare().output
            """,
        )
        ids = site.shell("""
            from customers.models import Customer
            call_command("makemigrations", "customers", "shop")
            call_command("migrate_schemas", shared=True)
            jobs = []
            for name, orders in [("acme", 1), ("globex", 2)]:
                Customer.objects.create(schema_name=name)
                with schema_context(name), transaction.atomic():
                    Order.objects.bulk_create(Order() for _ in range(orders))
                    jobs += [count.enqueue(), fan_out.enqueue()]
            stray.enqueue()
            print(*(job.id for job in [*jobs, where.enqueue()]))
        """)

        site.manage("dibs", "worker", "-p", "1", "-c", "1", "--burst")

    with closing(Dibs(postgres_world.url)) as app:
        assert [app.job(job_id).result(0) for job_id in ids.split()] == [1, 1, 2, 2, "public"]
    assert postgres_world.sql("SELECT schemaname FROM pg_tables WHERE tablename = 'dibs_calls'") == [("dibs",)]
