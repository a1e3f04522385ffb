"""`enqueue_in` and `aenqueue_in` on the application's own connection."""

import asyncio
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from urllib.parse import quote

import asyncpg
import psycopg
import pytest

from dibs import AccessRefused, BadOption, Dibs, DibsError, JobExists, UsageError
from dibs.cli.main import main
from tests.support.drivers import DRIVERS, connect
from tests.support.postgres_node import PostgresNode
from tests.support.proxy import Proxy
from tests.support.waiting import TIMEOUT, until
from tests.support.worlds_postgres import PostgresWorld

SETTINGS = "SELECT name, setting FROM pg_settings WHERE name NOT LIKE 'plpgsql.%'"
WAITING = "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"


def make_app(url):
    app = Dibs(url)

    @app.task(name="echo")
    def echo(value: str) -> str:
        return value

    return app


@pytest.fixture
def app(postgres_world):
    with closing(make_app(postgres_world.url)) as app:
        yield app


@pytest.fixture
def echo(app):
    return app.tasks["echo"]


@pytest.fixture
def begin(postgres_world):
    """Open a psycopg connection with a snapshot. A wait for a lock fails its statement, unless it is patient."""
    with ExitStack() as stack:

        def open_one(isolation="READ COMMITTED", *, is_patient=False):
            connection = stack.enter_context(closing(psycopg.connect(postgres_world.url)))
            connection.execute(f"SET TRANSACTION ISOLATION LEVEL {isolation}")
            connection.execute("SELECT set_config('lock_timeout', %s, true)", ["0" if is_patient else "5s"])
            return connection

        yield open_one


def results(app):
    return [outcome.result.decode().strip('"') for outcome in app.drain()]


@pytest.mark.parametrize("driver", DRIVERS)
def test_jobs_exist_only_if_the_transaction_commits(postgres_world, driver):
    url = postgres_world.url + "?schema=" + quote('100% "$1" é?')
    with (
        closing(make_app(url)) as app,
        connect(driver, postgres_world.url) as own,
    ):
        echo = app.tasks["echo"]
        own.enqueue(app, echo.using(tags={"order": "7"}).prepare("rolled back"))
        own.rollback()
        (job,) = own.enqueue(app, echo.using(id="taken", tags={"order": "7"}).prepare("it's 100% é"))
        own.execute("SAVEPOINT part")
        own.enqueue(app, echo.prepare("undone"))
        own.execute("ROLLBACK TO part")
        with pytest.raises(JobExists, match="taken"):
            own.enqueue(app, echo.prepare("refused with it"), echo.using(id="taken").prepare("again"))
        own.enqueue(app, echo.prepare("last"))
        assert app.drain() == []
        own.commit()

        assert results(app) == ["it's 100% é", "last"]
        assert [found.id for found in app.jobs(tags={"order": "7"}).jobs] == [job.id]


@pytest.mark.parametrize("driver", DRIVERS)
def test_an_error_that_aborts_the_transaction_is_raised_as_the_drivers(postgres_world, app, echo, begin, driver):
    app.control.queues()
    locker = begin()
    with connect(driver, postgres_world.url) as own:
        for table in ("dibs_meta", "dibs_calls"):  # the first call's check, and then the enqueue
            locker.execute(f"LOCK dibs.{table}")
            own.execute("SET LOCAL lock_timeout = 1")
            with pytest.raises(Exception, match="canceling statement") as raised:
                own.enqueue(app, echo.prepare("lost"))
            locker.rollback()
            own.rollback()
            own.enqueue(app, echo.prepare("kept"))
            own.commit()

            assert not isinstance(raised.value, DibsError)
    assert results(app) == ["kept", "kept"]


def test_a_connection_in_autocommit_mode_is_refused(postgres_world, app, echo):
    for driver in DRIVERS:
        with connect(driver, postgres_world.url, is_autocommit=True) as own:
            with pytest.raises(UsageError, match="autocommit"):
                own.enqueue(app, echo.prepare("alone"))
            if "Session" not in driver:
                own.execute("BEGIN")
                own.enqueue(app, echo.prepare("rolled back"))
                own.execute("ROLLBACK")

    assert app.drain() == []


def test_the_wrong_kind_of_connection_is_named(postgres_world, app, echo, tmp_path):
    with (
        connect("async asyncpg", postgres_world.url) as own,
        pytest.raises(UsageError, match="aenqueue_in"),
    ):
        app.enqueue_in(own.connection, [echo.prepare("x")])
    with connect("psycopg", postgres_world.url) as own, pytest.raises(UsageError, match="call enqueue_in"):
        asyncio.run(app.aenqueue_in(own.connection, [echo.prepare("x")]))
    with closing(sqlite3.connect(":memory:")) as other, pytest.raises(UsageError, match=r"sqlite3\.Connection"):
        app.enqueue_in(other, [echo.prepare("x")])
    app.use(f"sqlite:///{tmp_path}/jobs.db")
    with pytest.raises(BadOption, match="needs a PostgreSQL broker"):
        asyncio.run(app.aenqueue_in(None, [echo.prepare("x")]))


def test_another_database_is_refused_and_its_transaction_continues(postgres_server, app, echo):
    with closing(PostgresWorld(postgres_server)) as other, psycopg.connect(other.url) as connection:
        connection.execute("CREATE TABLE orders ()")

        with pytest.raises(UsageError, match="same database"):
            app.enqueue_in(connection, [echo.prepare("x")])

        connection.commit()
        assert other.sql("SELECT count(*) FROM orders") == [(0,)]
        assert other.open().queues() == []
    assert app.drain() == []


def test_a_role_without_rights_is_told_the_grant_and_its_transaction_continues(postgres_world, app, echo, capsys):
    with postgres_world.node.role() as user, psycopg.connect(postgres_world.url_for(user=user)) as connection:
        with pytest.raises(AccessRefused, match="USAGE on the schema") as refusal:
            app.enqueue_in(connection, [echo.prepare("x")])
        postgres_world.sql(f"GRANT USAGE ON SCHEMA dibs TO {connection.info.user}")
        with pytest.raises(AccessRefused, match="DELETE on dibs_"):
            app.enqueue_in(connection, [echo.prepare("x")])
        main([*str(refusal.value).partition("from: dibs ")[2].split(), "--url", postgres_world.url])
        postgres_world.sql(capsys.readouterr().out)
        app.enqueue_in(connection, [echo.using(tags={"a": "b"}).prepare("allowed")])

    assert results(app) == ["allowed"]


def test_the_grant_is_for_the_role_that_the_connection_has_set(postgres_world, app, echo):
    with postgres_world.node.role() as user, psycopg.connect(postgres_world.url_for(user="postgres")) as connection:
        role = user.partition(":")[0]
        connection.execute(f'SET LOCAL ROLE "{role}"')

        with pytest.raises(AccessRefused, match=f"dibs schema --role {role}$"):
            app.enqueue_in(connection, [echo.prepare("x")])


def test_a_read_only_transaction_is_refused_and_continues(app, echo, begin):
    connection = begin("READ COMMITTED, READ ONLY")

    with pytest.raises(UsageError, match="read-only"):
        app.enqueue_in(connection, [echo.prepare("x")])

    assert connection.execute("SELECT 1").fetchone() == (1,)


@pytest.mark.parametrize("isolation", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
def test_open_transactions_do_not_disturb_each_other(app, echo, begin, isolation):
    """Their snapshots are older than the schema and the queue, and they use the same keys in opposite order."""
    one, other = begin(isolation), begin(isolation)
    calls = [echo.using(key=key, tags={"t": key}).prepare for key in "ab"]

    for connection, prepare in [(one, calls[0]), (other, calls[1]), (one, calls[1]), (other, calls[0])]:
        app.enqueue_in(connection, [prepare("unique"), echo.using(delay=3600).prepare("later")])
    echo.using(id="taken").enqueue("outside")
    app.control.pause("default")
    app.control.resume("default")
    with pytest.raises(JobExists):
        app.enqueue_in(one, [echo.using(id="taken").prepare("again")])
    other.commit()
    one.commit()

    assert sorted(results(app)) == ["outside", "unique", "unique"]
    assert app.control.queues()[0].delayed == 4


def test_equal_ids_in_opposite_order_wait_without_a_deadlock(postgres_world, app, echo, begin):
    holder, *others = (begin(is_patient=True) for _ in range(3))
    uuid = "01900000-0000-7000-8000-00000000000"  # with one more digit, it looks like an id that dibs made

    def enqueue(connection, ids):
        try:
            app.enqueue_in(
                connection,
                [echo.using(id=uuid + each).prepare(each) for each in ids],
            )
        except JobExists:
            return "refused"
        finally:
            connection.commit()
        return "stored"

    app.enqueue_in(holder, [echo.using(id=uuid + "b").prepare("b")])
    with ThreadPoolExecutor() as pool:
        answers = pool.map(enqueue, others, ["abc", "cba"], timeout=TIMEOUT)
        try:
            until(lambda: len(postgres_world.sql(WAITING)) == 2)
        finally:
            holder.rollback()

        assert sorted(answers) == ["refused", "stored"]
    assert "".join(results(app)) in {"abc", "cba"}


def test_an_enqueue_is_one_round_trip_also_on_a_new_connection(postgres_world, app, echo):
    with Proxy(postgres_world.node.port) as proxy:
        for _ in range(2):
            with psycopg.connect(postgres_world.url_for(port=proxy.port)) as connection:
                connection.execute("SELECT 1")
                before = proxy.round_trips
                app.enqueue_in(connection, [echo.prepare("x") for _ in range(50)])
                trips = proxy.round_trips - before

    assert trips == 1


def test_the_callers_settings_neither_matter_nor_change(app, echo, begin):
    connection = begin()
    connection.execute("SET search_path = ''; SET client_encoding = LATIN1; SET standard_conforming_strings = off")
    settings = connection.execute(SETTINGS).fetchall()

    app.enqueue_in(connection, [echo.using(tags={"name": "日本"}).prepare("日本")])

    assert connection.execute(SETTINGS).fetchall() == settings
    connection.commit()
    assert results(app) == ["日本"]


@pytest.mark.parametrize("driver", ["psycopg", "async psycopg"])
def test_a_connection_that_returns_texts_as_bytes_works(postgres_world, app, echo, driver):
    with connect(driver, postgres_world.url) as own:
        own.execute("SET client_encoding = SQL_ASCII")

        own.enqueue(app, echo.prepare("日本"))
        own.commit()

    assert results(app) == ["日本"]


def test_a_schema_that_was_created_again_is_used(postgres_world, app, echo):
    with psycopg.connect(postgres_world.url) as connection:
        app.enqueue_in(connection, [echo.prepare("before")])
        connection.commit()
        postgres_world.sql("DROP SCHEMA dibs CASCADE")
        postgres_world.open().queues()
        app.enqueue_in(connection, [echo.prepare("after")])

    assert results(app) == ["after"]


def test_sqlalchemy_does_not_log_the_jobs(postgres_world, app, echo, caplog):
    caplog.set_level("INFO", "sqlalchemy.engine")
    with connect("Session psycopg2", postgres_world.url) as own:
        (job,) = own.enqueue(app, echo.prepare("x"))

    assert "dibs_enqueue" in caplog.text
    assert job.id not in caplog.text


def test_a_pooled_connection_of_asyncpg_runs_the_hooks(postgres_world, pgbouncer, app, echo):
    app.on_enqueue(lambda headers: headers.update(tenant="acme"))
    seen = []
    app.around(lambda job: seen.append(job.headers) or ExitStack())

    async def enqueue():
        url = postgres_world.url_for(port=pgbouncer.port)
        pooling = asyncpg.create_pool(url, min_size=1, statement_cache_size=0)
        async with pooling as pool, pool.acquire() as connection, connection.transaction():
            await app.aenqueue_in(connection, (echo.prepare(value) for value in "ab"))

    asyncio.run(enqueue())

    assert results(app) == ["a", "b"]
    assert seen == [{"tenant": "acme"}] * 2


@pytest.fixture(scope="module")
def second_server():
    with PostgresNode(max_prepared_transactions=1) as node:
        yield node


def test_a_database_of_the_same_name_on_another_server_is_refused(postgres_world, second_server, app, echo):
    second_server.sql(f"CREATE DATABASE {postgres_world.database} OWNER app")
    url = second_server.url(postgres_world.database)
    with psycopg.connect(url) as connection, closing(make_app(url)) as other:
        with pytest.raises(UsageError, match="same database"):
            app.enqueue_in(connection, [echo.prepare("without a schema")])
        assert other.drain() == []
        with pytest.raises(UsageError, match="another database"):
            app.enqueue_in(connection, [echo.prepare("with another schema")])
        connection.commit()

        assert other.drain() == app.drain() == []


@pytest.mark.postgres
def test_two_phase_commit_works_without_notifications_and_the_doctor_sees_it(second_server):
    with (
        closing(PostgresWorld(second_server)) as world,
        closing(make_app(f"{world.url}?notify=off")) as app,
        psycopg.connect(world.url) as connection,
    ):
        connection.tpc_begin("order 7")
        app.enqueue_in(connection, [app.tasks["echo"].prepare("x")])
        connection.tpc_prepare()
        holders = app.broker.examine().postgres.holders
        assert app.drain() == []
        connection.tpc_commit()

        assert results(app) == ["x"]
    assert ("prepared", "order 7", "app") in [(each.kind, each.name, each.owner) for each in holders]


def test_a_copy_of_the_database_is_refused(postgres_world, app, echo):
    app.control.queues()
    app.close()
    copy = f"{postgres_world.database}_copy"
    postgres_world.node.sql(f"CREATE DATABASE {copy} TEMPLATE {postgres_world.database}")
    try:
        with psycopg.connect(postgres_world.node.url(copy)) as connection, pytest.raises(UsageError, match=copy):
            app.enqueue_in(connection, [echo.prepare("x")])
    finally:
        postgres_world.node.sql(f"DROP DATABASE {copy} WITH (FORCE)")
