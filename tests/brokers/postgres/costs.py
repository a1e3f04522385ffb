"""Counts what calls cost on PostgreSQL: their round trips, and the rows that the server reads."""

import math

import pytest

from dibs.brokers.postgres import shared_session
from dibs.brokers.postgres.consumer.worker_session import PostgresWorkerSession
from dibs.brokers.sql.consumer import pruner
from dibs.brokers.sql.consumer.consumer import SqlConsumer
from dibs.brokers.sql.ledger import recorder

TABLES = ("dibs.dibs_calls", "dibs.dibs_states", "dibs.dibs_waiting")


@pytest.fixture
def shop(open_shop, monkeypatch):
    monkeypatch.setattr(pruner, "_EVERY", math.inf)
    monkeypatch.setattr(recorder, "_WRITE_AFTER", math.inf)
    monkeypatch.setattr(shared_session, "_TRUST", math.inf)
    return open_shop()


def round_trips(connection, action):
    before = connection.round_trips
    action()
    return connection.round_trips - before


@pytest.fixture
def session(shop, postgres_world):
    """The session of a consumer that runs on the test's thread. No table is vacuumed unasked."""
    for table in TABLES:
        postgres_world.sql(f"ALTER TABLE {table} SET (autovacuum_enabled = off)")
    made = PostgresWorkerSession(shop.app.broker._engine._database, ["default"], None)
    shop.stop(shop.consumer)
    shop.consumer = SqlConsumer(made, ["default"], prefix="")
    shop.consumers.append(shop.consumer)
    return made


def total(world, query, *connections):
    """Return a sum of the server's statistics, after these connections have reported theirs."""
    for connection in connections:
        for statement in ("SELECT pg_stat_force_next_flush()", "SELECT 1"):
            connection.execute(statement).fetchall()
    return int(world.sql(query)[0][0])


def connection_of(shop):
    with shop.app.broker._engine.session() as session:
        return session.connection
