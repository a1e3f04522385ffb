"""After a restore or a copy, the doctor names the cause, and its fix works."""

import sqlite3
import subprocess
from contextlib import closing

import pytest

from dibs.brokers import connect, read
from dibs.brokers.postgres import installer
from dibs.errors import StoreUnusable
from dibs.outcome import Done
from tests.support.older_schemas import make_older_file
from tests.support.postgres_node import programs
from tests.support.waiting import job, receive
from tests.tools.doctor.looking import found, look

BEHIND = "ALTER TABLE dibs.dibs_calls ALTER seq RESTART"


@pytest.fixture
def world(postgres_world):
    run_a_job(postgres_world.url)
    return postgres_world


@pytest.fixture
def file(tmp_path):
    run_a_job(f"sqlite:///{tmp_path}/dibs.db")
    return tmp_path / "dibs.db"


def run_a_job(url):
    with closing(connect(url)) as broker:
        broker.send([job("mail")])
        consumer = broker.consume(["mail"], limit=1)
        consumer.settle([(each, Done()) for each in receive(consumer, 1)])
        broker.check_storage()


def problems(url):
    return {name: finding for name, finding in found(look(url)).items() if finding.severity == "problem"}


def restore(world, *options):
    script = subprocess.run([programs() / "pg_dump", *options, world.url], check=True, capture_output=True).stdout
    world.sql("DROP SCHEMA dibs CASCADE; CREATE SCHEMA dibs AUTHORIZATION app")
    subprocess.run([programs() / "psql", "-X", world.url], input=script, check=True, capture_output=True)


def assert_fixed(world, name, url=None):
    url = url or world.url
    assert list(problems(url)) == [name]
    world.sql("SET ROLE app;" + problems(url)[name].mend.partition(": ")[2].partition("  # ")[0])
    run_a_job(url)
    assert problems(url) == {}


@pytest.mark.parametrize("option", ["--schema-only", "--no-owner", "--no-acl"])
def test_a_whole_dump_has_no_problem(world, option):
    restore(world, option)

    assert problems(world.url) == {}


def test_a_restore_that_stopped_before_the_keys(world):
    restore(world, "--section=pre-data", "--section=data")
    world.sql("INSERT INTO dibs.dibs_queues VALUES ('mail', 0)")  # as a worker does when it starts

    assert_fixed(world, "missing-keys")


def test_a_sequence_that_was_left_behind(world):
    world.sql(BEHIND)

    assert_fixed(world, "sequences-behind")


def test_a_sequence_that_is_behind_fails_the_check_before_it_meets_a_row(world):
    world.sql(f"TRUNCATE dibs.dibs_calls, dibs.dibs_finished; {BEHIND} WITH 1000")
    run_a_job(world.url)
    world.sql(BEHIND)

    with world.node.role("IN ROLE pg_read_all_data") as reader, world.node.role() as limited:
        world.sql(installer.script_for_administrator(read(world.url), limited.partition(":")[0]))
        for user in ("app", reader, limited):
            with pytest.raises(StoreUnusable, match="sequence of dibs_calls"):
                world.open(world.url_for(user=user)).check_storage()

    world.sql(f"{BEHIND} WITH 1001")
    world.open().check_storage()


def test_a_role_that_cannot_see_the_sequences_gets_a_hint(world):
    with world.node.role() as user:
        role = user.partition(":")[0]
        world.sql(f"GRANT USAGE ON SCHEMA dibs TO {role}; GRANT ALL ON ALL TABLES IN SCHEMA dibs TO {role}; {BEHIND}")

        assert "sequences" in problems(world.url_for(user=user))["cannot-store"].why


def test_a_renamed_schema(world):
    world.sql('ALTER SCHEMA dibs RENAME TO "Old"')

    assert "schema=Old" in problems(world.url)["no-tables"].mend
    assert_fixed(world, "schema-renamed", f"{world.url}?schema=Old")


def test_a_dump_of_the_tables_alone(world):
    restore(world, "--table=dibs.*")

    assert problems(world.url)["missing-functions"].mend.startswith("dibs schema")
    with pytest.raises(StoreUnusable, match="dibs doctor"):
        run_a_job(world.url)

    world.sql(installer.script_for_administrator(read(world.url), None))
    run_a_job(world.url)


def test_a_dump_without_the_rows_of_one_table(world):
    restore(world, "--exclude-table-data=dibs.dibs_calls")

    assert_fixed(world, "jobs-incomplete")


def test_a_dump_without_one_table(world):
    restore(world, "--exclude-table=dibs.dibs_calls")

    assert_fixed(world, "jobs-incomplete")


def test_a_table_that_was_copied_without_its_definition(world):
    world.sql("SET ROLE app; CREATE TABLE dibs.copy AS TABLE dibs.dibs_runs; DROP TABLE dibs.dibs_runs")
    world.sql("ALTER TABLE dibs.copy RENAME TO dibs_runs")

    assert "dibs_runs" in problems(world.url)["missing-defaults"].what


@pytest.mark.parametrize("dump", [".dump", ".schema --nosys", ".dump dibs_jobs", ".dump dibs_jobs dibs_meta"])
def test_a_dump_of_a_file(file, dump):
    subprocess.run(["bash", "-c", f"sqlite3 {file} '{dump}' | sqlite3 {file}.copy"], check=True)
    url = f"sqlite:///{file}.copy"

    assert list(problems(url)) == ([] if dump == ".dump" else ["incomplete-copy"])

    for finding in problems(url).values():
        subprocess.run(["bash", "-c", finding.mend], check=True)
    run_a_job(url)
    assert "incomplete-copy" not in found(look(url))


def test_a_dump_of_an_older_file_without_its_version(file):
    make_older_file(file)
    with closing(sqlite3.connect(file, autocommit=True)) as connection:
        connection.execute("DELETE FROM dibs_meta")
    url = f"sqlite:///{file}"

    subprocess.run(["bash", "-c", problems(url)["incomplete-copy"].mend], check=True)

    run_a_job(url)


def test_a_file_without_an_index_gets_a_warning(file):
    with closing(sqlite3.connect(file)) as connection:
        connection.execute("DROP INDEX dibs_ready")

    assert found(look(f"sqlite:///{file}"))["incomplete-copy"].severity == "warning"


def test_a_new_file_that_was_copied_without_its_wal(tmp_path):
    with closing(connect(f"sqlite:///{tmp_path}/dibs.db")) as broker:
        broker.send([job("mail")])
        subprocess.run(["cp", "dibs.db", "copy.db"], cwd=tmp_path, check=True)

    assert "-wal" in problems(f"sqlite:///{tmp_path}/copy.db")["no-tables"].why


def test_a_torn_copy_is_found_without_the_deep_check(file):
    with closing(sqlite3.connect(file)) as connection:
        ((page, size),) = connection.execute(
            "SELECT rootpage, page_size FROM sqlite_schema, pragma_page_size WHERE name = 'dibs_queues'"
        )
    content = bytearray(file.read_bytes())
    content[(page - 1) * size : page * size] = bytes(size)
    file.with_name("copy.db").write_bytes(content)

    assert "damaged" in problems(f"sqlite:///{file.parent}/copy.db")
