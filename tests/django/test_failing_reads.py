"""A read of dibs on Django's connection never loses the transaction in silence."""

import textwrap

import pytest

from tests.django.test_one_connection import use_postgres
from tests.support.pgbouncer import PgBouncer

pytestmark = pytest.mark.everyday

START = """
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
        seen.append(request(job.status, "dibs_notes", meanwhile=cancel))
        seen.append(request(control.queues, "dibs_workers", first=brief))
        seen.append(request(lambda: control.purge("default"), "dibs_workers", first=brief))
        seen.append(request(job.status, "dibs_moved", first="SET LOCAL ROLE pg_database_owner"))
        seen += [request(job.cancel, "dibs_notes", first=brief), job.status()]
    """)

    assert seen == [*["BrokerBusy, kept"] * 4, "AccessRefused, kept", "requested, kept", "cancelled"]


INTERRUPTIONS = """
    for kind in KeyboardInterrupt, TimeoutError:
        seen.append(request(job.cancel, "dibs_notes", meanwhile=raising(kind)))
"""


def test_an_interrupted_read_is_cancelled_and_its_transaction_commits(run):
    assert run(INTERRUPTIONS) == ["KeyboardInterrupt, kept", "TimeoutError, kept"]


@pytest.mark.long
def test_it_is_also_cancelled_through_a_pooler(run, project, postgres_world):
    with PgBouncer(postgres_world.node.port, default_pool_size=4) as pooler:
        use_postgres(project, postgres_world, pooler.port)

        assert run(INTERRUPTIONS) == ["KeyboardInterrupt, kept", "TimeoutError, kept"]


@pytest.mark.long
def test_a_read_that_outlasts_a_timeout_of_the_role_or_of_dibs_keeps_the_transaction(run):
    seen = run("""
        seen.append(request(job.cancel, "dibs_notes", first="SET LOCAL statement_timeout = '2s'"))
        app.use(patience=1)
        seen.append(request(job.status, "dibs_notes"))
    """)

    assert seen == ["requested, kept", "BrokerBusy, kept"]


def test_a_lost_connection_raises_djangos_error_also_from_a_read_that_dibs_can_do_without(run):
    seen = run("""
        seen.append(request(job.cancel, "dibs_notes", meanwhile=disconnect))
        seen.append(request(lambda: control.purge("default"), "dibs_flows", meanwhile=disconnect))
        seen += [request(lambda: [connection.connection.close(), job.status()], "dibs_moved"), job.status()]
    """)

    assert seen == [*["OperationalError, lost"] * 3, "ready"]


@pytest.mark.long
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


@pytest.mark.long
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
