"""The migration of each release's real schema, beside that release's processes."""

import socket
import subprocess
from contextlib import closing

import pytest

from dibs import Dibs, StoreUnusable
from dibs.cli.main import main
from tests.compat import tables
from tests.compat.releases import BROKERS, releases_from
from tests.compat.versions import Version
from tests.support import shapes
from tests.support.worlds_postgres import PostgresWorld

APP = "tests.compat.connected:first"
CREATE = "import dibs; dibs.Dibs().task(name='work')(lambda: None).using(id='old').enqueue()"

each_store = pytest.mark.parametrize(
    ("release", "shared_world"),
    [(release, broker) for release, brokers in BROKERS.items() for broker in brokers if broker != "rabbitmq"],
    indirect=["shared_world"],
)


@pytest.fixture
def old(release, request, tmp_path):
    world = request.getfixturevalue("shared_world" if "shared_world" in request.fixturenames else "postgres_world")
    return Version(release, tmp_path, {"DIBS_URL": world.url, "DIBS_TEST_RELEASE": release})


def migrate(world):
    return main(["migrate", "--url", world.url])


@each_store
def test_a_connected_process_stores_nothing_after_the_migration(old, shared_world):
    with old.talk_to("-m", "tests.compat.connected") as process:
        assert process.stdout.readline() == "connected\n"
        assert migrate(shared_world) == 0
        before = tables.read_all(shared_world)

        answers, _ = process.communicate("go\n")

    assert "no error" not in answers, answers
    assert "enqueue_in: " in answers
    assert process.returncode == 0
    assert tables.read_all(shared_world) == before


@pytest.mark.parametrize("release", ["0.3.0", "0.6.0"])
def test_each_of_those_writes_works_without_a_migration(old, postgres_world):
    with old.talk_to("-m", "tests.compat.connected") as process:
        answers, _ = process.communicate("go\n")

    assert {line.rpartition(": ")[2] for line in answers.splitlines()} == {"connected", "no error"}, answers


@each_store
def test_a_live_worker_is_named_and_a_killed_one_is_no_obstacle(old, shared_world, capsys):
    with old.start(APP) as worker:
        worker.wait_ready()

        assert migrate(shared_world) == 1
        assert f"still run: {socket.gethostname()}:{worker.pid}. " in capsys.readouterr().err
        old.python("-c", CREATE)

        worker.kill()

    assert migrate(shared_world) == 0
    with closing(Dibs(shared_world.url)) as app:
        assert app.job("old").info().task == "work"


@pytest.mark.parametrize("release", BROKERS)
@pytest.mark.parametrize("shared_world", ["sqlite"], indirect=True)
def test_a_migrated_file_equals_a_fresh_one(old, shared_world, tmp_path):
    old.python("-c", CREATE)

    assert (migrate(shared_world), main(["migrate", "--url", f"sqlite:///{tmp_path}/fresh.db"])) == (0, 0)

    assert shapes.of_sqlite(shared_world.path) == shapes.of_sqlite(tmp_path / "fresh.db")


@pytest.mark.parametrize("release", releases_from("0.3.0"))
def test_a_migrated_schema_equals_a_fresh_one(old, postgres_world):
    old.python("-c", CREATE)
    with closing(Dibs(postgres_world.url)) as app, pytest.raises(StoreUnusable, match=r"run: dibs migrate$"):
        app.job("old").status()

    with closing(PostgresWorld(postgres_world.node)) as fresh:
        assert (migrate(postgres_world), migrate(fresh)) == (0, 0)

        assert shapes.of_postgres(postgres_world) == shapes.of_postgres(fresh)


@pytest.mark.parametrize("release", releases_from("0.3.0"))
@pytest.mark.parametrize("change", ["SELECT", "DELETE FROM dibs.dibs_meta"], ids=["whole", "dumped without data"])
def test_a_release_that_starts_says_that_it_must_be_upgraded(old, postgres_world, change, capfd):
    migrate(postgres_world)
    postgres_world.sql(change)
    before = shapes.of_postgres(postgres_world)

    with pytest.raises(subprocess.CalledProcessError):
        old.python("-c", CREATE)

    assert "Upgrade dibs" in capfd.readouterr().err
    assert shapes.of_postgres(postgres_world) == before


@pytest.mark.parametrize("release", releases_from("0.5.0"))
def test_the_objects_and_settings_of_a_role_with_few_rights_keep_working(old, postgres_world):
    world = postgres_world
    old.python("-c", CREATE)
    with world.node.role() as user:
        role = user.partition(":")[0]
        world.sql(f"""
            REVOKE EXECUTE ON ALL FUNCTIONS IN SCHEMA dibs FROM PUBLIC;
            ALTER FUNCTION dibs.dibs_enqueue SECURITY DEFINER SET search_path = pg_catalog, pg_temp;
            ALTER FUNCTION dibs.dibs_job SECURITY DEFINER;
            GRANT USAGE ON SCHEMA dibs TO {role};
            GRANT EXECUTE ON FUNCTION dibs.dibs_enqueue, dibs.dibs_job TO {role};
            CREATE TABLE orders (job text DEFAULT dibs.dibs_enqueue('work'));
            CREATE VIEW progress AS SELECT status FROM orders, dibs.dibs_job(job);
            GRANT ALL ON orders, progress TO {role};
        """)
        with world.connect() as connection:
            connection.execute(f"SET ROLE {role}; INSERT INTO orders DEFAULT VALUES; SELECT FROM progress")

            assert migrate(world) == 0

            connection.execute("INSERT INTO orders DEFAULT VALUES")
            assert connection.execute("SELECT * FROM progress").fetchall() == [("unfinished",)] * 2
        allowed = """
            SELECT proname, proconfig FROM pg_proc
            WHERE proname ~ '^dibs_' AND has_function_privilege(%s, oid, 'EXECUTE')
        """
        assert sorted(world.sql(allowed, [role])) == [
            ("dibs_enqueue", ["search_path=pg_catalog, pg_temp"]),
            ("dibs_job", None),
        ]
