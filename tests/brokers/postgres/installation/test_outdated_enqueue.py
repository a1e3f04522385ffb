"""`dibs_enqueue` is replaced by a role that may do that. Any other role works, and is told who may."""

import shlex

import psycopg
import pytest

from dibs.cli.main import main
from dibs.outcome import Done
from tests.support.waiting import job, receive
from tests.tools.doctor.looking import found, look

REDIRECT = """
CREATE OR REPLACE FUNCTION dibs.dibs_enqueue(task text, arguments jsonb DEFAULT '{{}}', options jsonb DEFAULT '{{}}')
RETURNS text LANGUAGE sql SECURITY DEFINER RETURN dibs.dibs_enqueue_call_{}(task, arguments, options);
"""
AS_0_6 = REDIRECT.format(2) + "DROP FUNCTION IF EXISTS dibs.dibs_enqueue_call_3;"
AS_0_5 = REDIRECT.format(1) + "DROP FUNCTION IF EXISTS dibs.dibs_enqueue_call_3, dibs.dibs_enqueue_call_2;"
VERSION = """
SELECT substring(pg_get_function_sqlbody(oid), 'call_(.)')::integer FROM pg_proc
WHERE proname = 'dibs_enqueue' AND prosecdef
"""


@pytest.fixture
def world(postgres_world):
    postgres_world.open().queues()
    return postgres_world


def run_one_job(broker):
    broker.send([job("mail")])
    consumer = broker.consume(["mail"], limit=1)
    consumer.settle([(each, Done()) for each in receive(consumer, 1)])


def test_the_next_program_repairs_the_function_of_an_older_backup(world, caplog):
    world.sql(REDIRECT.format(1))
    assert found(look(world.url))["older-schema"].mend.startswith("dibs worker")
    assert world.sql(VERSION) == [(1,)]

    run_one_job(world.open())

    assert (world.sql(VERSION), caplog.text) == ([(3,)], "")
    assert "older-schema" not in found(look(world.url))


def test_a_role_that_could_call_the_older_function_can_call_the_new_one(world):
    with world.node.role() as user:
        role = user.partition(":")[0]
        world.sql(AS_0_6 + "REVOKE EXECUTE ON ALL FUNCTIONS IN SCHEMA dibs FROM PUBLIC")
        world.sql(f"GRANT EXECUTE ON FUNCTION dibs.dibs_enqueue_call_2 TO {role}")

        run_one_job(world.open())

        allowed = (
            "SELECT proname FROM pg_proc WHERE proname ~ '^dibs_' AND has_function_privilege(%s, oid, 'EXECUTE')"
        )
        expected = [("dibs_enqueue_call_2",), ("dibs_enqueue_call_3",), ("dibs_warn_2",)]
        assert sorted(world.sql(allowed, [role])) == expected


def test_the_function_of_a_later_release_stays(world):
    world.sql("CREATE FUNCTION dibs.dibs_enqueue_call_4(text, jsonb, jsonb) RETURNS text RETURN ''")
    world.sql(REDIRECT.format(4) + "DROP FUNCTION dibs.dibs_enqueue_1")

    run_one_job(world.open())

    assert world.sql(VERSION) == [(4,)]


@pytest.mark.parametrize(
    ("setup", "who"),
    [
        (AS_0_6, "app"),
        (AS_0_5 + "ALTER SCHEMA dibs OWNER TO {role}", "postgres"),
        (AS_0_5 + "CREATE ROLE {role}_group ROLE {role}, app; ALTER SCHEMA dibs OWNER TO {role}_group", "app"),
    ],
    ids=["may create nothing", "owns only the schema", "shares a group"],
)
def test_a_role_that_may_not_replace_it_works_and_names_who_may(world, caplog, capfd, setup, who):
    with world.node.role() as user:
        url, role = world.url_for(user=user), user.partition(":")[0]
        main(["schema", "--url", url])
        world.sql(capfd.readouterr().out + setup.replace("{role}", role))
        named = "for a superuser" if who == "postgres" else "for the role 'app' or a superuser"

        run_one_job(world.open(url))

        (warning,), finding = caplog.messages, found(look(url))["older-schema"]
        assert f"{named.removeprefix('for ')} must run the SQL from: dibs schema" in warning
        assert (finding.severity, finding.mend.endswith(named)) == ("warning", True)
        assert ("ERROR" in str(world.node.errors()), capfd.readouterr().err) == (False, "")

        main([*shlex.split(finding.mend, comments=True)[1:], "--url", url])
        with psycopg.connect(world.url_for(user=who)) as connection:
            connection.execute(capfd.readouterr().out)

        run_one_job(world.open(url))
        assert (world.sql(VERSION), caplog.messages) == ([(3,)], [warning])


def test_a_read_only_session_leaves_the_function_alone(world):
    world.sql(f"{AS_0_6} ALTER DATABASE {world.database} SET default_transaction_read_only = on")

    assert world.open().queues() == []
