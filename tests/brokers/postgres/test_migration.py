"""An older schema is migrated by workers and by `dibs migrate`, whole or not at all."""

import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import psycopg
import pytest

from dibs import Dibs
from dibs.brokers.postgres import installer, migration
from dibs.brokers.postgres.versions import SCHEMA_VERSION
from dibs.brokers.url import read
from dibs.cli.main import main
from dibs.errors import AccessRefused, BrokerBusy, StoreGone, StoreUnusable
from tests.support import shapes
from tests.support.older_schemas import make_older
from tests.support.postgres_node import programs
from tests.support.waiting import job, until
from tests.support.worlds_postgres import PostgresWorld

META = "SELECT to_jsonb(meta) FROM dibs.dibs_meta AS meta"
OLD, NEW = [({"version": 1},)], [({"version": SCHEMA_VERSION, "oldest": migration.OLDEST},)]
WAITING = "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"
MAY_CALL = "SELECT proname FROM pg_proc WHERE proname ~ '^dibs_' AND has_function_privilege(%s, oid, 'EXECUTE')"
A_WORKER = """
INSERT INTO dibs.dibs_workers (slot, pid, started, host, boot, lock, queues) VALUES (0, 7, 0, 'old', '', '', '[]');
INSERT INTO dibs.dibs_sessions
VALUES (1, now() - '{age}'::interval, now(), '{lease}', pg_postmaster_start_time(), {lock})
"""


@pytest.fixture
def world(postgres_world):
    with closing(postgres_world.open()) as broker:
        broker.send([job("a", id="old")])
    return postgres_world


@pytest.fixture
def older(world):
    make_older(world)
    return world


def migrate(world, url=None, **options):
    world.open(url, may_migrate=True, **options).queues()


@pytest.mark.parametrize("how", ["command", "script"])
def test_a_migrated_schema_equals_a_fresh_one_and_has_its_jobs(world, how):
    fresh = shapes.of_postgres(world)
    make_older(world)
    world.sql("DROP TABLE dibs.dibs_covers; DROP FUNCTION dibs.dibs_pulse_1")

    if how == "command":
        assert main(["migrate", "--url", world.url]) == 0
    else:
        world.sql(installer.script_for_administrator(read(f"postgresql://127.0.0.1/{world.database}"), None))

    assert (world.sql(META), shapes.of_postgres(world)) == (NEW, fresh)
    assert world.open().ledger.job("old").status == "ready"
    ((new,),) = world.sql("SELECT dibs.dibs_enqueue('work')")
    assert world.sql("SELECT status FROM dibs.dibs_job(%s)", [new]) == [("unfinished",)]


def test_other_programs_name_the_command_and_the_callers_transaction_continues(older):
    with closing(Dibs(older.url)) as app, psycopg.connect(older.url) as own:
        work = app.task(name="work")(lambda: None)
        for call in (work.enqueue, app.control.queues, lambda: app.enqueue_in(own, [work.prepare()])):
            with pytest.raises(StoreUnusable, match=r"must first migrate .* run: dibs migrate$"):
                call()

        assert own.execute(META).fetchall() == OLD


def test_a_connected_worker_is_named_however_late_its_heartbeat_is(older):
    older.sql(A_WORKER.format(age="1 hour", lease="15 s", lock=42))
    with older.connect() as worker:
        worker.execute("SELECT pg_advisory_lock(42)")

        with pytest.raises(StoreUnusable, match=r"still run: old:7\. .* Stop all old workers"):
            migrate(older)

        assert older.sql(META) == OLD
        worker.execute("SELECT pg_advisory_unlock(42)")
    migrate(older)
    assert older.sql(META) == NEW


def test_a_worker_behind_a_pooler_counts_until_its_lease_ends(older):
    older.sql(A_WORKER.format(age="0", lease="1 hour", lock="NULL"))

    with pytest.raises(BrokerBusy, match=r"still run: old:7\. .* never does that\.$"):
        migrate(older, f"{older.url}?connect_timeout=60", handover_timeout=0.4)

    older.sql("UPDATE dibs.dibs_sessions SET lease = '0'")
    migrate(older)
    assert older.sql(META) == NEW


def test_a_migration_that_is_killed_near_its_end_leaves_the_old_schema(older):
    before = shapes.of_postgres(older)
    with ThreadPoolExecutor(1) as pool, older.connect(autocommit=False) as blocker, older.connect() as admin:
        blocker.execute("COMMENT ON FUNCTION dibs.dibs_pulse_1 IS 'locked until the migration drops it'")
        admin.execute("SET deadlock_timeout = '1h'")
        running = pool.submit(admin.execute, installer.script_for_administrator(read(older.url), None))
        until(lambda: older.sql(WAITING))

        older.sql("SELECT pg_terminate_backend(%s)", [admin.info.backend_pid])

        assert isinstance(running.exception(), psycopg.OperationalError)
        blocker.rollback()
    assert (older.sql(META), shapes.of_postgres(older)) == (OLD, before)
    migrate(older)
    assert older.open().ledger.job("old").status == "ready"


def test_a_migration_gives_way_to_a_long_transaction_and_tries_again(older, caplog):
    older.sql(f"ALTER DATABASE {older.database} SET deadlock_timeout = '10ms'")
    with ThreadPoolExecutor(1) as pool, older.connect(autocommit=False) as application:
        application.execute("SELECT FROM dibs.dibs_tags")
        migrating = pool.submit(migrate, older)
        until(lambda: "Trying again" in caplog.text)

        assert older.sql("SELECT count(*) FROM dibs.dibs_calls") == [(1,)]

    migrating.result()
    assert older.sql(META) == NEW


def test_the_session_that_keeps_a_migration_from_its_locks_is_named(older):
    older.sql(f"ALTER DATABASE {older.database} SET deadlock_timeout = '10ms'")
    with older.connect(autocommit=False) as application:
        application.execute("SELECT FROM dibs.dibs_tags")

        with pytest.raises(BrokerBusy, match=rf"open transactions .*\b{application.info.backend_pid}\b"):
            migrate(older, f"{older.url}?connect_timeout=60", handover_timeout=0.4)


def test_the_script_drops_the_functions_that_an_older_script_has_added_again(world):
    before = shapes.of_postgres(world)
    world.sql("CREATE FUNCTION dibs.dibs_enqueue_2(text) RETURNS text RETURN ''; CREATE TYPE dibs.dibs_head_1 AS ()")

    world.sql(installer.script_for_administrator(read(f"postgresql://127.0.0.1/{world.database}"), None))

    assert shapes.of_postgres(world) == before


def test_a_role_that_does_not_own_the_schema_is_told_the_sql_and_keeps_its_rights(world):
    with world.node.role() as user:
        url, role = world.url_for(user=user), user.partition(":")[0]
        world.sql("REVOKE EXECUTE ON ALL FUNCTIONS IN SCHEMA dibs FROM PUBLIC")
        world.sql(installer.script_for_administrator(read(url), None))
        expected = shapes.of_postgres(world)
        make_older(world)
        world.sql(f"REVOKE ALL ON dibs.dibs_holds FROM {role}")  # as dibs 0.4.0 has left it
        world.sql("GRANT EXECUTE ON FUNCTION dibs.dibs_enqueue_one_1 TO PUBLIC")
        with pytest.raises(AccessRefused, match=r"must migrate the schema .* dibs schema$"):
            migrate(world, url)

        migrate(world)

        assert shapes.of_postgres(world) == expected
        world.open(url).send([job("a")])


def test_a_role_that_could_call_some_functions_can_call_their_successors_and_no_others(older):
    with older.node.role() as first, older.node.role() as second:
        trigger, reader = (user.partition(":")[0] for user in (first, second))
        older.sql(f"""
            SET search_path = dibs;
            REVOKE EXECUTE ON ALL FUNCTIONS IN SCHEMA dibs FROM PUBLIC;
            GRANT USAGE ON SCHEMA dibs TO {trigger};
            GRANT ALL ON ALL TABLES IN SCHEMA dibs TO {trigger};
            GRANT EXECUTE ON FUNCTION dibs_enqueue, dibs_enqueue_call_3 TO {trigger};
            GRANT EXECUTE ON FUNCTION dibs_installation_1, dibs_paces_1 TO {reader};
        """)

        migrate(older)

        older.sql(f"SET ROLE {trigger}; SELECT dibs.dibs_enqueue('work', options => '{{\"id\": \"a\"}}')")
        assert ("dibs_claim",) not in older.sql(MAY_CALL, [trigger])
        expected = {"dibs_installation_1", "dibs_installation", "dibs_admit", "dibs_read_rates"}
        assert {name for (name,) in older.sql(MAY_CALL, [reader])} == expected
        assert older.sql(MAY_CALL, ["public"]) == []


def test_the_applications_objects_and_settings_stay(older):
    older.sql("""
        ALTER FUNCTION dibs.dibs_enqueue SECURITY DEFINER SET search_path = pg_catalog, pg_temp;
        CREATE TABLE orders (job text DEFAULT dibs.dibs_enqueue('work'));
        CREATE FUNCTION dibs.dibs_report_1() RETURNS integer RETURN 1;
    """)

    migrate(older)

    older.sql("INSERT INTO orders DEFAULT VALUES")
    assert older.sql("SELECT status, dibs.dibs_report_1() FROM orders, dibs.dibs_job(job)") == [("unfinished", 1)]
    settings = "SELECT prosecdef, proconfig FROM pg_proc WHERE proname = 'dibs_enqueue'"
    assert older.sql(settings) == [(True, ["search_path=pg_catalog, pg_temp"])]


def test_journals_without_a_job_are_deleted_and_subscribers_are_warned(older, caplog):
    older.sql("INSERT INTO dibs.dibs_journal VALUES (0, 'old', ''), (0, 'gone', '')")
    older.sql("""UPDATE dibs.dibs_calls SET headers = '{"dibs-journal":0}'""")
    older.sql("CREATE PUBLICATION everything FOR ALL TABLES")

    migrate(older)

    assert older.sql("SELECT job FROM dibs.dibs_journal") == [("old",)]
    migrated, published = caplog.messages
    assert f"from schema version 1 to {SCHEMA_VERSION}" in migrated
    assert "publication 'everything'" in published


def test_an_older_dump_without_data_is_migrated(older):
    dump = subprocess.run([programs() / "pg_dump", "--schema-only", older.url], check=True, capture_output=True)
    with closing(PostgresWorld(older.node)) as copy:
        subprocess.run([programs() / "psql", "-X", copy.url], input=dump.stdout, check=True, capture_output=True)

        migrate(copy)

        assert copy.sql(META) == NEW


def test_no_function_depends_on_a_table(world):
    dependent = """
        SELECT proname FROM pg_proc p JOIN pg_depend ON objid = p.oid AND classid = 'pg_proc'::regclass
        JOIN pg_class c ON refobjid IN (c.oid, reltype) WHERE proname ~ '^dibs_' AND relkind IN ('r', 'v')
    """
    assert world.sql(dependent) == [], "`pg_restore --clean` of an older dump could not drop that table."


def test_a_later_version_is_used_until_its_oldest_passes_this_one(world):
    with closing(Dibs(world.url)) as app, psycopg.connect(world.url) as own:
        work = app.task(name="work", unique=True)(lambda number: None)
        writes = [
            lambda broker: broker.send([job("a")]),
            lambda broker: broker.send([job("a"), job("b")]),
            lambda broker: broker.send([job("a") for _ in range(40)]),
            lambda broker: broker.pause("a"),
        ]
        world.sql("UPDATE dibs.dibs_meta SET version = version + 1; ALTER TABLE dibs.dibs_calls ADD later text")
        brokers = [world.open(may_migrate=True) for _ in writes]
        for broker, write in zip(brokers, writes, strict=True):
            write(broker)
        app.enqueue_in(own, [work.prepare(1)])
        own.commit()
        worker = world.open().consume(["idle"], limit=1)
        stored = world.sql("SELECT count(*) FROM dibs.dibs_calls")

        world.sql("UPDATE dibs.dibs_meta SET oldest = version")

        for broker, write in zip(brokers, writes, strict=True):
            with pytest.raises(StoreGone, match="Upgrade dibs"):
                write(broker)
        with pytest.raises(psycopg.Error, match="Upgrade dibs"):
            app.enqueue_in(own, [work.prepare(2)])
        with pytest.raises(StoreUnusable, match="Upgrade dibs"):
            until(lambda: worker.receive(1))
    with pytest.raises(StoreUnusable, match="Upgrade dibs"):
        migrate(world)
    with pytest.raises(psycopg.Error, match="Upgrade dibs"):
        world.sql(installer.script_for_administrator(read(world.url), None))
    assert world.sql("SELECT count(*) FROM dibs.dibs_calls") == stored
