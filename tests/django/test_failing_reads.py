"""A read of dibs on Django's connection never loses the transaction in silence."""

import textwrap

import pytest

from tests.django.conftest import use_postgres
from tests.support.pgbouncer import PgBouncer
from tests.support.proxy import Proxy

START = """
from contextlib import suppress
from shop.disturbances import *
call_command("migrate", "--run-syncdb", verbosity=0)
job, control, seen = double.enqueue(1), app.control, []
"""


@pytest.fixture
def run(project, postgres_world):
    """Run code in the project, and return what it has added to `seen`."""
    use_postgres(project, postgres_world, postgres_world.node.port)
    return lambda code: project.shell(f"{START}{textwrap.dedent(code)}print(*seen, sep='; ')").split("; ")


def test_a_transaction_commits_after_a_read_has_failed(run):
    seen = run("""
        brief = "SET LOCAL lock_timeout = 1"
        seen.append(request(job.status, "dibs_meta", first=brief))  # the check of a process's first read
        seen.append(request(job.status, "dibs_merges", meanwhile=cancel))
        seen.append(request(control.queues, "dibs_workers", first=brief))
        seen.append(request(lambda: control.purge("default"), "dibs_workers", first=brief))
        seen += [request(job.cancel, "dibs_notes", first=brief), job.status()]
    """)

    assert seen == [*["BrokerBusy, kept"] * 4, "requested, kept", "cancelled"]


def test_reads_under_a_role_without_rights_see_the_transactions_jobs_and_keep_the_role(run):
    seen = run("""
        app.use()
        with transaction.atomic():
            own = double.enqueue(2)
            connection.cursor().execute("SET LOCAL ROLE pg_database_owner")
            seen += [len(app.jobs().jobs), own.status(), own.info().status, control.queues()[0].ready]
            seen += [control.workers(), control.dead(), list(app.schedules), job.cancel(), current_role()]
        connection.cursor().execute("SET ROLE pg_database_owner")
        with transaction.atomic():  # before its first statement
            seen += [own.status(), current_role()]
    """)

    role = "pg_database_owner"
    assert seen == ["2", "ready", "ready", "2", "[]", "[]", "[]", "requested", role, "ready", role]


def test_reads_under_a_role_without_rights_return_to_the_role_that_django_assumes(run, project, postgres_world):
    with postgres_world.node.role("NOINHERIT IN ROLE app, pg_monitor") as user:
        name, password = user.split(":")
        project.configure(f"""
            database.update(ENGINE="django.db.backends.postgresql", HOST="127.0.0.1", PORT={postgres_world.node.port})
            database.update(NAME="{postgres_world.database}", USER="{name}", PASSWORD="{password}")
            database["OPTIONS"] = {{"assume_role": "app"}}
            backend["OPTIONS"] = {{"database": "default"}}
        """)

        seen = run("""
            with transaction.atomic():
                own = double.enqueue(2)
                connection.cursor().execute("SET LOCAL ROLE pg_monitor")
                seen += [own.status(), current_role()]
        """)

    assert seen == ["ready", "pg_monitor"]


def test_a_session_that_cannot_reach_a_role_with_rights_reads_on_a_second_connection(run, postgres_world):
    seen = run("""
        connection.close()
        connection.settings_dict["USER"] = "postgres"
        with transaction.atomic():
            seen.append(job.status())
            connection.cursor().execute("SET LOCAL SESSION AUTHORIZATION pg_monitor")
            seen += [len(app.jobs().jobs), control.workers(), job.cancel(), current_role()]
    """)

    assert seen == ["ready", "1", "[]", "requested", "pg_monitor"]


def test_a_transaction_commits_if_every_answer_comes_after_a_reads_timeout(run, project, postgres_world):
    postgres_world.open().queues()
    with Proxy(postgres_world.node.port, latency=0.001) as proxy:
        use_postgres(project, postgres_world, proxy.port)

        seen = run("""
            from dibs.process import deadlines
            deadlines._ANSWER = 0
            seen.append(request(lambda: app.jobs(timeout=0), "dibs_calls").split()[-1])
            with transaction.atomic():  # before its first statement
                with suppress(BrokerBusy):
                    app.jobs(timeout=0)
                seen.append(job.status())
        """)

    assert seen == ["kept", "ready"]


INTERRUPTIONS = """
    for kind in KeyboardInterrupt, TimeoutError:
        seen.append(request(job.cancel, "dibs_notes", meanwhile=raising(kind)))
"""


def test_an_interrupted_read_is_cancelled_and_its_transaction_commits(run):
    assert run(INTERRUPTIONS) == ["KeyboardInterrupt, kept", "TimeoutError, kept"]


def test_it_is_also_cancelled_through_a_pooler(run, project, postgres_world):
    with PgBouncer(postgres_world.node.port, default_pool_size=4) as pooler:
        use_postgres(project, postgres_world, pooler.port)

        assert run(INTERRUPTIONS) == ["KeyboardInterrupt, kept", "TimeoutError, kept"]


def test_a_read_that_outlasts_a_timeout_of_the_role_or_of_dibs_keeps_the_transaction(run):
    seen = run("""
        seen.append(request(job.cancel, "dibs_notes", first="SET LOCAL statement_timeout = '2s'"))
        app.use(patience=1)
        seen.append(request(job.status, "dibs_merges"))
    """)

    assert seen == ["requested, kept", "BrokerBusy, kept"]


def test_a_lost_connection_raises_djangos_error_also_from_a_read_that_dibs_can_do_without(run):
    seen = run("""
        seen.append(request(job.cancel, "dibs_notes", meanwhile=disconnect))
        seen.append(request(lambda: control.purge("default"), "dibs_flows", meanwhile=disconnect))
        seen += [request(lambda: [connection.connection.close(), job.status()], "dibs_moved"), job.status()]
    """)

    assert seen == [*["OperationalError, lost"] * 3, "ready"]


def test_a_read_keeps_no_lock_and_needs_no_right_to_write(run, postgres_world):
    postgres_world.open().queues()
    postgres_world.sql("GRANT USAGE ON SCHEMA dibs TO PUBLIC; GRANT SELECT ON ALL TABLES IN SCHEMA dibs TO PUBLIC")

    seen = run("""
        with transaction.atomic(), connect() as locker:
            connection.cursor().execute("SET TRANSACTION READ ONLY; SET LOCAL ROLE pg_database_owner")
            seen += [job.status(), control.queues()[0].ready]
            locker.execute("LOCK dibs.dibs_calls NOWAIT")
    """)

    assert seen == ["ready", "1"]


def test_a_read_upgrades_an_older_schema_and_creates_a_dropped_one_again(run):
    seen = run("""
        app.use()
        connection.cursor().execute("DROP TABLE dibs.dibs_notes")
        seen.append(request(job.status, "dibs_moved"))
        connection.cursor().execute("DROP SCHEMA dibs CASCADE; CREATE SCHEMA dibs; CREATE TABLE dibs.other ()")
        app.close()
        seen += [request(control.workers, "other") for _ in range(2)]
    """)

    assert seen == ["ready, kept", "StoreGone, kept", "[], kept"]
