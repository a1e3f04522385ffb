"""Stops a transaction of the gate at a chosen point, so that a test can run another one meanwhile."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest

from dibs import Dibs
from dibs.brokers.postgres import database
from dibs.brokers.postgres.consumer import lease
from dibs.brokers.postgres.tables.gate_table import PostgresGateTable
from dibs.client.state import state_of
from tests.conformance.gated import Shop
from tests.support.waiting import TIMEOUT, until

HOUR = 3600


class Race:
    def __init__(self, world, monkeypatch):
        self._world = world
        self._monkeypatch = monkeypatch
        self.threads = ThreadPoolExecutor(8)

    @contextmanager
    def stopped(self, action, *, before, of=PostgresGateTable):
        """Run `action` in a thread, and stop it for the block at a method. The server has its earlier statements."""
        method, arrived, resumed = getattr(of, before), threading.Event(), threading.Event()

        def stop(table, connection, *arguments):
            if not arrived.is_set():
                connection.flush()
                arrived.set()
                resumed.wait(TIMEOUT)
            return method(table, connection, *arguments)

        self._monkeypatch.setattr(of, before, stop)
        future = self.threads.submit(action)
        try:
            assert arrived.wait(TIMEOUT)
            yield future
        finally:
            resumed.set()

    def blocked(self, action):
        """Run `action` in a thread, and return its future once it waits for a lock."""
        future = self.threads.submit(action)
        query = "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"
        until(lambda: self._world.sql(query))
        return future


@pytest.fixture(name="race")
def race_fixture(postgres_world, monkeypatch):
    monkeypatch.setattr(database, "_FROZEN", HOUR)
    monkeypatch.setattr(lease, "LEASE", HOUR)
    race = Race(postgres_world, monkeypatch)
    with race.threads:
        yield race


@pytest.fixture(name="open_shop")
def open_shop_fixture(postgres_world, race):
    """Return a function that opens a `Shop` with connections of its own."""
    shops = []

    def open_shop():
        app = Dibs(postgres_world.url)
        state_of(app).connection._broker = postgres_world.open(handover_timeout=TIMEOUT)
        shops.append(Shop(app))
        return shops[-1]

    yield open_shop
    for shop in shops:
        with closing(shop.app):
            shop.close()


def ids(things):
    """Return the ids of jobs or deliveries."""
    return [getattr(each, "message", each).id for each in things]
