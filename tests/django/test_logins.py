"""With the option `database`, dibs logs in as Django's backend does, and a check says if it cannot."""

import pytest

from tests.support.pgbouncer import PgBouncer
from tests.support.waiting import until

BACKEND = """
from pathlib import Path
from django.db.backends.postgresql import base

class DatabaseWrapper(base.DatabaseWrapper):
    def get_connection_params(self):
        parameters = super().get_connection_params()
        del parameters["use_iam_auth"]
        user, password = Path(__file__).with_name("token").read_text().split(":")
        return parameters | {"user": user, "password": password}
"""
ENQUEUE = "with transaction.atomic(): print(double.enqueue(4).id)"


@pytest.fixture
def site(project, postgres_world):
    database = {"ENGINE": "django.db.backends.postgresql", "HOST": "127.0.0.1", "PORT": postgres_world.node.port}
    project.configure(f"database.update({database}, NAME={postgres_world.database!r}, USER='app')")
    project.configure("backend['OPTIONS'] = {'database': 'default'}")
    return project


def test_a_backend_supplies_the_login_each_time(site, postgres_world):
    with postgres_world.node.role("IN ROLE app") as login:
        role, token = login.partition(":")[0], site.directory / "tokens/token"
        site.append("tokens/base.py", BACKEND)
        token.write_text(login)
        site.configure("database.update(ENGINE='tokens', USER='nobody', OPTIONS={'use_iam_auth': True})")
        site.manage("check", "--database", "default", "--fail-level", "WARNING")
        site.worker()

        postgres_world.sql(f"ALTER ROLE {role} PASSWORD 'next'")
        token.write_text(f"{role}:next")
        postgres_world.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = %s", [role])
        job_id = site.shell(ENQUEUE)

        until(lambda: postgres_world.sql("SELECT result FROM dibs.dibs_jobs WHERE id = %s", [job_id]) == [(b"8",)])
        assert "default" in site.manage("dibs", "queues")


@pytest.mark.parametrize("mode", ["session", "transaction"])
def test_an_assumed_role_owns_the_tables_also_through_a_pooler(site, postgres_world, mode):
    owner = f"{postgres_world.database} owner"
    postgres_world.sql(f'CREATE ROLE "{owner}" ROLE app')
    postgres_world.sql(f'ALTER DATABASE {postgres_world.database} OWNER TO "{owner}"')
    with PgBouncer(postgres_world.node.port, pool_mode=mode, server_round_robin=0) as pooler:
        site.configure(f"database.update(PORT={pooler.port}, OPTIONS={{'assume_role': {owner!r}}})")

        site.shell(ENQUEUE)
        site.manage("dibs", "worker", "-p", "1", "--burst")

    assert postgres_world.sql("SELECT DISTINCT tableowner FROM pg_tables WHERE schemaname = 'dibs'") == [(owner,)]
    assert postgres_world.sql("SELECT result FROM dibs.dibs_jobs") == [(b"8",)]


def test_a_role_that_may_not_create_a_schema_is_warned_and_can_name_its_own(site, postgres_world):
    postgres_world.sql(f"ALTER DATABASE {postgres_world.database} OWNER TO postgres")
    postgres_world.sql("CREATE SCHEMA shop AUTHORIZATION app")
    site.configure("database['OPTIONS'] = {'options': '-c search_path=shop'}")
    warning = site.manage("check", "--database", "default")

    site.configure("backend['OPTIONS'] |= {'schema': 'shop', 'notify': False, 'pooler': False}")
    url = site.shell(f"call_command('check', databases=['default'], fail_level='WARNING')\n{ENQUEUE}\nprint(app.url)")

    assert "dibs.W011" in warning
    assert "TASKS['default']['OPTIONS']['schema']" in warning
    assert url.endswith("schema=shop&notify=off&pooler=off")
    assert postgres_world.sql("SELECT count(*) FROM shop.dibs_jobs") == [(1,)]


def test_the_advice_for_a_refused_login_names_the_database(site):
    site.configure("database.update(USER='nobody', PASSWORD='hunter2')")

    said = [
        site.shell("""
            from django.core.checks import run_checks
            print(*(each for each in run_checks(tags=["database"], databases=["default"]) if each.id == "dibs.W010"))
        """),
        site.manage("shell", "-c", "from shop.tasks import double; double.enqueue(1)", code=1),
        site.manage("dibs", "worker", "-p", "1", code=1),
    ]

    assert ["Check the user and password in DATABASES['default']." in each for each in said] == [True] * 3
    assert "hunter2" not in "".join(said)


def test_the_options_of_a_postgresql_url_need_the_option_database(project):
    project.configure("backend['OPTIONS'] = {'schema': 'shop'}")

    assert "'schema' needs 'database'" in project.manage("check", code=1)


@pytest.mark.parametrize("is_fetched", [False, True])
def test_only_a_backend_that_fetches_its_login_delays_the_takeover(site, postgres_world, is_fetched):
    if is_fetched:
        site.append("tokens/base.py", BACKEND)
        site.append("tokens/token", "app:any")
        site.configure("database.update(ENGINE='tokens', OPTIONS={'use_iam_auth': True})")

    site.worker()

    ((grace,),) = postgres_world.sql("SELECT liveness::float FROM dibs.dibs_workers")
    assert grace == 10 if is_fetched else 0.5 <= grace <= 5
