"""What the doctor finds in a PostgreSQL server."""

import shlex
from contextlib import closing

import pytest

from dibs import Dibs, Limit
from dibs.cli.main import main
from dibs.tools.doctor import postgres
from tests.support.waiting import job
from tests.tools.doctor.looking import found, look


@pytest.fixture
def world(postgres_world):
    postgres_world.open().queues()
    return postgres_world


def findings(url):
    """The tests' server runs without fsync."""
    return {name: finding for name, finding in found(look(url)).items() if "fsync" not in finding.what}


def test_a_healthy_server_has_no_finding(world):
    seen = look(world.url)

    assert seen.diagnostics.server.startswith("PostgreSQL ")
    assert (seen.diagnostics.not_asked, seen.troubles) == ([], [])
    assert [finding.what for finding in found(seen).values()] == ["The server runs with fsync off."]


def test_a_high_rate_with_waiting_jobs_needs_a_burst(world):
    with closing(Dibs(world.url)) as app:
        for name, terms in {
            "slow": {"rate": 20},
            "bursting": {"rate": 100, "burst": 5},
            "fast": {"rate": 100},
        }.items():
            assert "rate-lacks-burst" not in findings(world.url)
            app.task(name=name, limit=Limit(name, **terms))(lambda: None).enqueue()

    note = findings(world.url)["rate-lacks-burst"]

    assert (note.severity, note.mend) == ("note", "give it burst=10, and lower its rate by as much")


def test_a_missing_schema_is_a_problem_and_is_not_created(postgres_world):
    with postgres_world.node.role() as user:
        limited = findings(postgres_world.url_for(user=user))

    assert findings(postgres_world.url)["no-tables"].mend.startswith("dibs worker")
    assert list(limited) == ["no-tables"]
    assert limited["no-tables"].mend.startswith("dibs schema")
    assert postgres_world.sql("SELECT to_regnamespace('dibs')") == [(None,)]


def test_missing_rights_are_named_with_the_command_that_grants_them(world, capsys):
    world.sql("REVOKE EXECUTE ON FUNCTION dibs.dibs_installation_1 FROM PUBLIC")
    with world.node.role() as user:
        url = world.url_for(user=user)
        finding = findings(url)["missing-rights"]
        main([*shlex.split(finding.mend, comments=True)[1:], "--url", world.url])
        world.sql(capsys.readouterr().out)
        mended = findings(url)
        world.sql(f"REVOKE EXECUTE ON FUNCTION dibs.dibs_installation_1 FROM {user.partition(':')[0]}")
        world.sql(f"REVOKE DELETE ON dibs.dibs_calls FROM {user.partition(':')[0]}")

        assert finding.what.endswith("lacks USAGE on the schema.")
        assert mended == {}
        assert findings(url)["missing-rights"].what.endswith(
            "lacks DELETE on dibs_calls, EXECUTE on dibs_installation_1."
        )


@pytest.mark.parametrize(
    ("change", "name", "severity"),
    [
        ("UPDATE dibs.dibs_meta SET version = 3, oldest = 3", "newer-schema", "problem"),
        ("UPDATE dibs.dibs_meta SET version = 0", "older-schema", "problem"),
        ("DROP FUNCTION dibs.dibs_enqueue_batch", "older-schema", "warning"),
    ],
)
def test_a_schema_of_another_version_is_named_and_left_alone(world, change, name, severity):
    world.sql(change)

    for _ in range(2):
        assert [(each.name, each.severity) for each in findings(world.url).values()] == [(name, severity)]


def test_a_pooler_is_named(world, pgbouncer):
    assert list(findings(world.url_for(port=pgbouncer.port))) == ["pooler"]


def test_a_read_only_server_is_a_problem(world):
    world.sql(f"ALTER DATABASE {world.database} SET default_transaction_read_only = on")

    assert list(findings(world.url)) == ["read-only"]


def test_the_oldest_snapshot_is_named_with_the_sql_that_ends_it(world, monkeypatch):
    with world.connect(application_name="pg_dump") as oldest, world.connect() as newer:
        for connection in (oldest, newer):
            connection.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
            world.sql("DO $$ BEGIN FOR i IN 1..20 LOOP PERFORM pg_current_xact_id(); COMMIT; END LOOP; END $$")
        assert findings(world.url) == {}
        monkeypatch.setattr(postgres, "_OLD_TRANSACTIONS", 20)

        finding = findings(world.url)["old-snapshot"]

        assert f"process {oldest.info.backend_pid} (postgres, pg_dump) has blocked vacuum" in finding.what
        assert finding.mend.endswith(f"SELECT pg_terminate_backend({oldest.info.backend_pid})")


@pytest.mark.parametrize(
    "hidden", ["pg_stat_activity", "pg_settings", "pg_tablespace", "pg_depend", "FUNCTION pg_stat_get_activity"]
)
def test_a_hidden_view_stops_no_other_check(world, hidden):
    world.open().send([job("mail")])
    world.sql(f"REVOKE ALL ON {hidden} FROM PUBLIC")

    assert list(findings(world.url)) == ["nobody-consumes"]


@pytest.mark.parametrize("read_only", ["off", "on"])
def test_a_role_that_only_reads_finds_the_problems_and_is_none_itself(world, read_only):
    world.open().send([job("mail")])
    with world.node.role("IN ROLE pg_read_all_data") as user:
        world.sql(f"ALTER ROLE {user.partition(':')[0]} SET default_transaction_read_only = {read_only}")

        severities = {name: each.severity for name, each in findings(world.url_for(user=user)).items()}

    assert severities == {"nobody-consumes": "problem", "missing-rights": "warning"}
