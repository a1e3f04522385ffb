"""A login's error follows from its code, a proxy is not a pooler, and the role's settings change nothing."""

import socket
from contextlib import closing

import psycopg
import pytest

from dibs import Dibs
from dibs.brokers import read
from dibs.brokers.postgres import timeouts
from dibs.brokers.postgres.database import Database
from dibs.errors import AccessRefused, BadURL, BrokerUnavailable
from tests.support.postgres_node import PostgresNode
from tests.support.proxy import Proxy
from tests.support.worlds_postgres import PostgresWorld

HOSTILE = {
    "statement_timeout": "'1s'",
    "idle_session_timeout": "'1h'",
    "array_nulls": "off",
    "standard_conforming_strings": "off",
    "extra_float_digits": "-15",
    "enable_indexscan": "off",
    "search_path": "nowhere",
    "datestyle": "German",
    "bytea_output": "escape",
}


def connected(url):
    return closing(Database(read(url), timeout=30).connect())


def failure_of(url):
    with pytest.raises((AccessRefused, BadURL, BrokerUnavailable)) as raised:
        Database(read(url), timeout=5).connect()
    return raised.value


class KeyChangingProxy(Proxy):
    """Gives each client a session of its own, but another process id, as Neon's proxy does."""

    async def _arrivals(self, reader):
        async for piece in super()._arrivals(reader):
            before, key, after = piece.partition(b"K\0\0\0\x0c")
            yield before + key + b"\x7f" + after[1:] if key else piece


@pytest.mark.parametrize("name", ["authentication-db", "certificates-db", "password-reset", "too many"])
def test_the_name_of_a_host_or_folder_does_not_decide_the_error(name):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        port = closed.getsockname()[1]
        by_name = failure_of(f"postgresql://u@/db?host={name},{name}-2&hostaddr=127.0.0.1,127.0.0.1&port={port}")
    by_folder = failure_of(f"postgresql://u@/db?host=/missing/{name}")

    assert (type(by_name), type(by_folder)) == (BrokerUnavailable, BrokerUnavailable)


@pytest.mark.postgres
@pytest.mark.parametrize("language", ["C", "de"])
def test_the_language_of_the_server_does_not_decide_the_error(language, monkeypatch):
    monkeypatch.setenv("LANGUAGE", language)
    with PostgresNode(lc_messages="C.UTF-8") as node, node.role("CONNECTION LIMIT 0") as limited:
        node.sql("CREATE ROLE idle NOLOGIN PASSWORD 'secret'")
        urls = {
            "refused the login": node.url(user=f"{limited}-wrong"),
            "Check the user": node.url(user="idle:secret"),
            "render_as_string(hide_password=False)": node.url(user="idle:***"),
            "limit of connections": node.url(user=limited),
            "Create it with createdb": node.url("too many passwords"),
            "has an invalid option": node.url() + "?options=-c%20statment_timeout=5s",
        }

        errors = {said: failure_of(url) for said, url in urls.items()}

    assert [said for said, error in errors.items() if said not in str(error)] == []
    assert [type(error) for error in errors.values()] == [
        *[AccessRefused] * 3,
        BrokerUnavailable,
        AccessRefused,
        BadURL,
    ]
    assert "render_as_string" not in str(errors["refused the login"])
    assert "LOCATION" not in str(errors["refused the login"])


@pytest.mark.parametrize("query", ["service=missing", "sslmode=requier", "connect_timeout=soon"])
def test_an_option_that_libpq_refuses_is_not_an_outage(query):
    assert type(failure_of(f"postgresql://u@/db?host=/missing&{query}")) is BadURL


def test_an_option_that_the_pooler_refuses_is_not_an_outage(postgres_world, pgbouncer):
    error = failure_of(postgres_world.url_for(port=pgbouncer.port) + "?options=-c%20jit=off")

    assert type(error) is BadURL


@pytest.mark.parametrize(("query", "is_pooled"), [("", False), ("application_name=shop", False), ("pooler=on", True)])
def test_a_proxy_is_not_taken_for_a_pooler(postgres_world, query, is_pooled):
    with KeyChangingProxy(postgres_world.node.port) as proxy:
        url = f"{postgres_world.url_for(port=proxy.port)}?{query}"
        with connected(url) as connection, psycopg.connect(url.partition("?")[0]) as plain:
            assert plain.execute("SELECT pg_backend_pid()").fetchone() != (plain.info.backend_pid,)
            assert connection.is_pooled == is_pooled


@pytest.mark.parametrize(
    ("mode", "query", "is_pooled"),
    [
        ("transaction", "", True),
        ("transaction", "application_name=pgbouncer", True),
        ("session", "pooler=off", False),
    ],
)
def test_a_pooler_is_known_even_if_it_starts_a_session_for_this_login(
    postgres_world, start_pgbouncer, mode, query, is_pooled
):
    pooler = start_pgbouncer(pool_mode=mode)

    with connected(f"{postgres_world.url_for(port=pooler.port)}?{query}") as connection:
        assert connection.is_pooled == is_pooled


@pytest.mark.parametrize("hidden", ["pg_settings", "FUNCTION pg_stat_get_activity"])
def test_a_host_may_hide_its_settings_and_sessions(postgres_world, hidden):
    postgres_world.sql(f"REVOKE ALL ON {hidden} FROM PUBLIC")

    with KeyChangingProxy(postgres_world.node.port) as proxy:
        proxied = postgres_world.url_for(port=proxy.port)
        for url, is_pooled in {postgres_world.url: False, proxied: True, f"{proxied}?pooler=off": False}.items():
            with connected(url) as connection, connection.transaction():
                timeouts.extend(connection, 50_000)
                timeouts.extend(connection, 2000)

                assert connection.execute("SHOW idle_in_transaction_session_timeout").fetchone() == ("62s",)
                assert connection.is_pooled == is_pooled


@pytest.mark.parametrize("is_pooled", [False, True])
def test_the_settings_of_the_role_do_not_reach_the_statements_of_dibs(postgres_server, start_pgbouncer, is_pooled):
    port = start_pgbouncer().port if is_pooled else None
    with closing(PostgresWorld(postgres_server, port=port)) as world:
        for name, value in HOSTILE.items():
            world.sql(f"ALTER DATABASE {world.database} SET {name} = {value}")
        with connected(world.url) as connection, closing(Dibs(world.url)) as app:
            slow = connection.execute(
                "SELECT ?::text[], to_json(0.125::float8)::text FROM pg_sleep(1.1)", ([None, "a"],)
            )
            job = app.task(name="echo", tags="text")(lambda text: text).enqueue("a\\b'")
            app.drain()

            assert slow.fetchall() == [([None, "a"], "0.125")]
            assert job.result(timeout=30) == "a\\b'"
