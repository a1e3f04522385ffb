"""An enqueue in the application's transaction needs no other connection, and leaves that one as it was."""

import time
from contextlib import ExitStack, closing, nullcontext

import psycopg
import pytest
from sqlalchemy import create_engine

from dibs import Dibs, JobExists, Limit, StoreUnusable, Unique, UsageError
from dibs.brokers.postgres import installer
from dibs.brokers.postgres.caller.address import is_same_database
from dibs.brokers.postgres.caller.connection import adopt
from dibs.brokers.postgres.clock import ServerClock
from dibs.brokers.url import read
from tests.support.drivers import DRIVERS, connect
from tests.support.proxy import Proxy
from tests.support.worlds_postgres import PostgresWorld

SETTINGS = "SELECT name, setting FROM pg_settings WHERE name NOT LIKE 'plpgsql.%'"


def make_app(url):
    app = Dibs(url)
    app.queue("export-*")

    def echo(value: str) -> str:
        return value

    app.task(name="plain")(echo)
    app.task(name="unique", unique=Unique(by="value"), tags="value")(echo)
    app.task(name="limited", limit=Limit("books", ordered=True).by("value"))(echo)
    app.task(name="private", private=True)(echo)
    return app


def every_kind(app):
    plain, unique, limited = (app.tasks[name] for name in ("plain", "unique", "limited"))
    return [
        plain.using(queue="export-1").prepare("new queue"),
        plain.using(queue="export-2", delay=3600).prepare("later"),
        unique.prepare("unique"),
        limited.prepare("limited"),
        plain.prepare(plain.prepare("flow").output),
    ]


def results(app):
    return sorted(outcome.result.decode().strip('"') for outcome in app.drain())


@pytest.fixture
def installed(postgres_server, installed_template):
    with closing(PostgresWorld(postgres_server, template=installed_template)) as world:
        yield world


@pytest.fixture
def app(installed):
    with closing(make_app(installed.url)) as app:
        yield app


@pytest.mark.parametrize("driver", DRIVERS)
def test_no_call_opens_a_second_connection(installed, driver):
    with Proxy(installed.node.port) as proxy:
        url = installed.url_for(port=proxy.port)
        with closing(make_app(url)) as app, connect(driver, url) as own:
            taken = app.tasks["plain"].using(id="taken")
            own.execute("SET TRANSACTION READ ONLY")
            with pytest.raises(UsageError, match="read-only"):
                own.enqueue(app, taken.prepare("refused"))
            own.rollback()
            for call in [*every_kind(app), taken.prepare("first")]:
                own.enqueue(app, call)
            with pytest.raises(JobExists):
                own.enqueue(app, taken.prepare("refused"))
            own.commit()

            assert proxy.accepted == 1
            assert results(app) == ["first", "flow", "flow", "limited", "new queue", "unique"]


@pytest.mark.parametrize("isolation", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
def test_transactions_share_a_new_queue_and_it_is_listed_although_the_first_rolls_back(installed, app, isolation):
    with ExitStack() as stack:
        first, *others = (stack.enter_context(psycopg.connect(installed.url)) for _ in range(3))
        for connection in (first, *others):
            connection.execute(f"SET TRANSACTION ISOLATION LEVEL {isolation}; SET lock_timeout = '5s'")
            app.enqueue_in(connection, every_kind(app))
        assert len(installed.backends()) == 3
        app.control.pause("export-1")
        first.rollback()

    found = {queue.name: (queue.ready, queue.delayed) for queue in installed.open().queues()}
    assert (found["export-1"], found["export-2"]) == ((2, 0), (0, 2))


def test_a_database_under_another_address_is_compared_once(installed, app):
    with Proxy(installed.node.port) as proxy, psycopg.connect(installed.url_for(port=proxy.port)) as connection:
        app.enqueue_in(connection, [app.tasks["plain"].prepare("a")])
        app.close()
        connection.execute("SET TRANSACTION READ ONLY")
        with pytest.raises(UsageError, match="read-only"):
            app.enqueue_in(connection, [app.tasks["plain"].prepare("b")])
        connection.rollback()
        app.enqueue_in(connection, [app.tasks["plain"].prepare("c")])

        assert installed.sql("SELECT count(*) FROM pg_stat_activity WHERE application_name = 'dibs'") == [(0,)]


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
def test_only_an_equal_address_counts_as_the_same_database(installed, driver, monkeypatch, tmp_path):
    port, name = str(installed.node.port), installed.database
    (tmp_path / "services").write_text(f"[shop]\nhost=127.0.0.1\nport={port}\ndbname={name}\nuser=app\n")
    monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
    same = {"host": "127.0.0.1", "port": port, "dbname": name, "user": "app"}
    equal = [same, same | {"user": "worker"}, same | {"host": "db,127.0.0.1"}, {"service": "shop"}]
    others = [same | {key: "app.2"} for key in (*same, "service")] + [{"port": port, "dbname": name}]

    with connect(driver, "postgresql://?service=shop") as own:
        caller = adopt(own.connection)
        if driver == "psycopg" and "service=" not in own.connection.info.dsn:  # libpq 16.3 does not report it
            equal.remove({"service": "shop"})

        assert [options for options in equal + others if is_same_database(caller, options)] == equal
        monkeypatch.setenv("PGHOST", "127.0.0.1")
        assert is_same_database(caller, others[-1])


def test_a_newer_schema_is_refused_and_the_transaction_continues(installed, app):
    installed.sql("UPDATE dibs.dibs_meta SET version = 3, oldest = 3")
    with psycopg.connect(installed.url) as connection:
        with pytest.raises(StoreUnusable, match="Upgrade dibs"):
            app.enqueue_in(connection, [app.tasks["plain"].prepare("x")])

        assert connection.execute("SELECT count(*) FROM dibs.dibs_jobs").fetchone() == (0,)


def test_a_delay_follows_the_servers_clock_also_after_this_one_has_jumped(installed, app, monkeypatch):
    real, real_ns = time.time, time.time_ns
    left = "SELECT round((due / 1000 - extract(epoch FROM now())) / 3600) FROM dibs.dibs_jobs WHERE id = %s"
    hours = []
    with psycopg.connect(installed.url) as connection:
        for ahead in (5 * 3600, -3 * 3600):
            monkeypatch.setattr(time, "time", lambda ahead=ahead: real() + ahead)
            monkeypatch.setattr(time, "time_ns", lambda ahead=ahead: real_ns() + ahead * 10**9)
            (job,) = app.enqueue_in(connection, [app.tasks["plain"].using(delay=3600).prepare("x")])
            hours += connection.execute(left, [job.id]).fetchone()

    assert hours == [1, 1]


def test_a_slow_answer_does_not_undo_a_known_difference_of_the_clocks():
    clock = ServerClock()
    clock.observe(1_000_301, asked=1000.0, answered=1000.002)

    clock.observe(2_000_800, asked=2000.0, answered=2001.0)

    assert clock.skew == 300


@pytest.mark.parametrize("driver", ["psycopg", "async psycopg"])
def test_no_statement_is_prepared(installed, app, driver):
    with connect(driver, installed.url) as own:
        for _ in range(8):
            own.enqueue(app, app.tasks["plain"].prepare("x"))
        own.execute("CREATE TABLE prepared AS SELECT statement FROM pg_prepared_statements")
        own.commit()

    assert installed.sql("SELECT * FROM prepared") == []


@pytest.mark.parametrize("driver", DRIVERS)
def test_private_arguments_are_never_in_the_statements_text(installed, app, driver):
    call = app.tasks["private"].prepare("x")

    with connect(driver, installed.url) as own:
        own.enqueue(app, app.tasks["plain"].prepare("x"))
        with pytest.raises(UsageError, match="after the commit") if "psycopg2" in driver else nullcontext():
            own.enqueue(app, call)
        shown = installed.sql("SELECT count(*) FROM pg_stat_activity WHERE strpos(query, %s) > 0", [call.message.id])

    assert shown == [(0,)]


def test_sqlalchemy_with_client_cursors_must_enqueue_a_private_job_after_the_commit(installed, app):
    url = installed.url.replace("://", "+psycopg://")
    engine = create_engine(url, connect_args={"cursor_factory": psycopg.ClientCursor})

    with engine.begin() as connection:
        with pytest.raises(UsageError, match="after the commit"):
            app.enqueue_in(connection, [app.tasks["private"].prepare("x")])
        app.enqueue_in(connection, [app.tasks["plain"].prepare("kept")])
    engine.dispose()
    app.tasks["private"].enqueue("x")

    assert len(app.drain()) == 2


def test_unusual_settings_neither_matter_nor_change_from_the_installation_to_the_job(postgres_world):
    unusual = """
        SET search_path = ''; SET client_encoding = LATIN1; SET standard_conforming_strings = off;
        SET DateStyle = German; SET IntervalStyle = sql_standard; SET extra_float_digits = -15;
        SET bytea_output = escape; SET array_nulls = off; SET transform_null_equals = on;
        SET quote_all_identifiers = on; SET lock_timeout = '7s'
    """
    with closing(make_app(postgres_world.url)) as app, psycopg.connect(postgres_world.url) as connection:
        connection.execute(unusual)
        settings = connection.execute(SETTINGS).fetchall()

        connection.execute(installer.script_for_administrator(read(postgres_world.url), None))
        app.enqueue_in(connection, [*every_kind(app), app.tasks["unique"].prepare("日本\\")])

        assert connection.execute(SETTINGS).fetchall() == settings
        assert len(postgres_world.backends()) == 1
        connection.commit()
        assert results(app) == ["flow", "flow", "limited", "new queue", "unique", "日本\\\\"]


@pytest.mark.parametrize(("schema", "warnings"), [("public", 1), ("jobs", 0)])
def test_creating_the_tables_in_public_logs_a_warning(postgres_world, caplog, schema, warnings):
    for _ in range(2):
        postgres_world.open(f"{postgres_world.url}?schema={schema}").queues()

    assert caplog.text.count("will propose to drop them") == warnings
