"""The connection: its parameters and results, its round trips, and its transactions, also through a pooler."""

import json
from contextlib import closing

import psycopg
import pytest

from dibs.brokers import read
from dibs.brokers.postgres import database
from dibs.brokers.postgres.clock import ServerClock
from dibs.brokers.postgres.database import Database
from dibs.brokers.postgres.errors import ConnectionLost, Refused
from dibs.brokers.postgres.libpq.binding import bind
from tests.support.proxy import Proxy

ADD = "INSERT INTO dibs_queues VALUES (?, 0)"
NAMES = "SELECT name FROM dibs_queues ORDER BY name"
SETTINGS = "SELECT current_setting('transaction_isolation'), current_setting('synchronous_commit')"


def connected(url):
    return closing(Database(read(url), timeout=30).connect())


@pytest.fixture(params=["direct", "pooled"])
def url(request, start_pgbouncer, postgres_world):
    return postgres_world.url_for(port=start_pgbouncer().port if request.param == "pooled" else None)


@pytest.mark.parametrize(
    ("shared", "own", "sources"),
    [
        ("?, ?3, ?, ?1", "$1, $2, $3, $1", [0, 2, 3]),
        (":a, x::int, :b, :a", "$1, x::int, $2, $1", ["a", "b"]),
        ("'? :a dibs_x' -- it's ?\n, ?", "'? :a dibs_x' -- it's ?\n, $1", [0]),
        ("dibs_jobs WHERE id NOT IN (SELECT value FROM json_each(?))", '"s?".dibs_jobs WHERE id <> ALL($1)', [0]),
    ],
)
def test_parameters_are_numbered_as_on_sqlite(shared, own, sources):
    bound = bind(shared, "s?")

    assert (bound.text.decode(), [source for source, _ in bound.sources]) == (own, sources)


def test_values_come_back_as_from_sqlite(postgres_world):
    texts = ['a"b\\', "NULL", "", "{,}", "é\n"]
    listed = "SELECT ARRAY(SELECT t FROM unnest(?::text[]) t WHERE t IN (SELECT value FROM json_each(?)))"
    with connected(postgres_world.url) as connection:

        def one(statement, *values):
            return connection.execute(statement, values).fetchone()[0]

        assert one("SELECT ? + ?", 2**40, 1) == 2**40 + 1
        assert repr(one("SELECT sum(?::bigint)", 7)) == "7"
        assert one("SELECT ?::bytea", bytearray(b"\0\xff")) == b"\0\xff"
        assert one("SELECT ?::text", "a\0\udc80é") == "a\\x00\\udc80é"
        assert one("SELECT ?::bytea[]", [None, b"\0", b""]) == [None, b"\0", b""]
        assert one("SELECT ?::int[]", [None, 1]) == [None, 1]
        for wanted in (texts, texts[1:4], []):
            assert one(listed, [*texts, None, "other"], json.dumps(wanted)) == wanted
        assert one("SELECT ?::bytea", bytes(3_000_000)) == bytes(3_000_000)


def test_a_transaction_that_reads_nothing_takes_one_round_trip(url):
    with connected(url) as connection:
        before = connection.round_trips

        with connection.transaction():
            added = connection.executemany(ADD, [(str(number),) for number in range(3000)])
            connection.execute(ADD, ("last",))

        assert (connection.round_trips - before, added.rowcount) == (1, 3000)


@pytest.mark.parametrize("is_sent_early", [False, True])
def test_a_failed_transaction_leaves_nothing_and_the_connection_goes_on(url, is_sent_early):
    def add_twice():
        with connection.transaction():
            connection.execute(ADD, ("twice",))
            if is_sent_early:
                connection.flush()
            connection.execute(ADD, ("twice",))

    with connected(url) as connection:
        with pytest.raises(Refused, match="23505"):
            add_twice()

        assert connection.execute(NAMES).fetchall() == []


def test_the_applications_defaults_weaken_no_transaction_and_stay_as_they_are(postgres_world, url):
    for setting in ("default_transaction_isolation = serializable", "synchronous_commit = off"):
        postgres_world.sql(f"ALTER DATABASE {postgres_world.database} SET {setting}")

    with connected(url) as connection, psycopg.connect(url, autocommit=True) as application:
        assert connection.execute(SETTINGS).fetchall() == [("read committed", "on")]
        assert {application.execute(SETTINGS).fetchone() for _ in range(3)} == {("serializable", "off")}
        assert connection.is_pooled == (url != postgres_world.url)


def test_statements_are_prepared_only_on_a_direct_connection(url):
    length = "SELECT length(CAST(? AS bytea)) + ?"
    with connected(url) as connection:
        connection.prepare([NAMES, length])

        assert [connection.execute(length, (b"\0\xff", number)).fetchone() for number in (1, 2)] == [(3,), (4,)]
        runs = connection.execute("SELECT generic_plans + custom_plans FROM pg_prepared_statements ORDER BY name")
        assert runs.fetchall() == ([] if connection.is_pooled else [(0,), (2,)])


def test_a_snapshot_does_not_see_later_commits(postgres_world, url):
    with connected(url) as connection, connection.transaction(is_snapshot=True):
        before = connection.execute(NAMES).fetchall()
        postgres_world.sql("INSERT INTO dibs.dibs_queues VALUES ('later', 0)")

        assert connection.execute(NAMES).fetchall() == before == []


def test_the_server_ends_the_transaction_of_a_frozen_client(postgres_world, url, monkeypatch):
    postgres_world.open().queues()
    monkeypatch.setattr(database, "_FROZEN", 0.05)

    def freeze():
        with connection.transaction():
            connection.execute(ADD, ("contested",))
            connection.flush()
            postgres_world.sql("INSERT INTO dibs.dibs_queues (name, is_paused) VALUES ('contested', 1)")

    with connected(url) as connection, pytest.raises(ConnectionLost):
        freeze()

    assert postgres_world.sql("SELECT is_paused FROM dibs.dibs_queues") == [(1,)]


def test_a_silent_server_ends_the_wait(postgres_world):
    with Proxy(postgres_world.node.port) as proxy, connected(postgres_world.url_for(port=proxy.port)) as connection:
        connection.timeout = 0.05

        with proxy.silence(), pytest.raises(ConnectionLost, match="did not answer") as caught:
            connection.execute(NAMES).fetchall()

        assert connection.is_closed
        assert not caught.value.is_uncertain


@pytest.mark.parametrize(
    ("server", "answered", "skew"),
    [(1_000_030, 1000.002, 0), (1_004_000, 1005.0, 0), (4_600_001, 1000.002, 3_600_000), (1, 1000.002, -1_000_000)],
)
def test_only_a_certain_difference_of_the_clocks_counts(server, answered, skew):
    clock = ServerClock()

    clock.observe(server, asked=1000.0, answered=answered)

    assert clock.skew == skew
