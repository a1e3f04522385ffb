"""Disturbs each call inside Django's `atomic()`, and ends with the first case in which that harms the transaction.

python -m tests.sweeps.in_transaction interruptions|statements URL SEED END
"""

import functools
import itertools
import os
import subprocess
import sys
from contextlib import contextmanager
from unittest.mock import patch

import django
from django.conf import settings
from django.db import Error, connection, transaction

from dibs import DibsError
from dibs.brokers.url import read
from dibs.model.message import new_id
from tests.support.workers import ROOT
from tests.sweeps.calls import Shop, run_until
from tests.sweeps.drawing import Draw
from tests.sweeps.interrupting import Interruption
from tests.sweeps.statements.worker import ERRORS, failing_statement

ENQUEUES = ["enqueue", "enqueue_unique", "enqueue_many", "enqueue_flow", "send", "first_enqueue"]
READS = ["info", "cancel", "cancel_by_filter", "retry", "resume_limit", "queues", "first_read"]
READS += ["purge", "replay", "pause_schedule"]
SETTINGS = "SELECT string_agg(setting, ' ' ORDER BY name) FROM pg_settings WHERE name NOT LIKE 'plpgsql.%'"
#: No savepoint protects these.
UNPROTECTED = "SAVEPOINT", "SHOW", "RELEASE"
SAMPLE = 12


def sweep(kind, url, draw):
    """Run this program, and return its exit code and its output."""
    command = [sys.executable, "-m", __name__, kind, url, *draw.arguments]
    ran = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False)
    return ran.returncode, ran.stdout


class DjangoShop(Shop):
    def first_enqueue(self):
        self.app.use()
        return self.enqueue()

    def first_read(self):
        prepared = self.info()
        self.app.use()
        return prepared

    def purge(self):
        return functools.partial(self.app.control.purge, "raw"), []

    def replay(self):
        return functools.partial(self.app.control.replay, queue="default"), []

    def pause_schedule(self):
        self.schedule()[0]()
        return functools.partial(self.app.schedules.pause, "nightly"), []


def open_shop(url):
    address = read(url)
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": address.path}
    for host, port in address.hosts:
        database.update(ENGINE="django.db.backends.postgresql", HOST=host, PORT=port, USER=address.user)
    backend = {"BACKEND": "dibs.django.DibsBackend", "OPTIONS": {"database": "default"}}
    settings.configure(INSTALLED_APPS=["dibs.django"], DATABASES={"default": database}, TASKS={"default": backend})
    django.setup()
    from dibs.django import app

    sql("CREATE TABLE orders (request text)")
    sql("CREATE INDEX by_request ON orders (request)")
    shop = DjangoShop(url, app)
    shop.covering.enqueue()
    return shop


def sql(statement, *values):
    with connection.cursor() as cursor:
        cursor.execute(statement, values or None)
        return cursor.description and cursor.fetchone()[0]


def request(shop, name, disturb, *, writes_first=True):
    """Make a call between two writes, as a program that catches errors. Tell whether the transaction committed.

    Only an error of Django from the call itself may end it.
    """
    call, ids = getattr(shop, name)()
    key, caught, committed = new_id(), [], []
    own_settings = connection.vendor == "postgresql" and sql(SETTINGS)
    with transaction.atomic():
        if writes_first:
            sql("INSERT INTO orders VALUES (%s)", key)
        transaction.on_commit(lambda: committed.append(key))
        try:
            disturb(call)
        except (DibsError, Interruption) as error:
            caught.append(error)  # its traceback keeps the frames alive, as a log record does
        except Error:
            transaction.set_rollback(True)
        if not transaction.get_rollback():
            sql("INSERT INTO orders VALUES (%s)", key)
            assert not own_settings or sql(SETTINGS) == own_settings, "a setting has changed"
            assert shop.app.control.queues()
    rows, jobs = sql("SELECT count(*) FROM orders WHERE request = %s", key), len(shop.app.broker.ledger.find(ids))
    assert rows == len(committed) * (1 + writes_first), f"{rows} rows are stored"
    assert jobs in ({0, len(ids)} if caught else {len(committed) * len(ids)}), f"{jobs} jobs are stored"
    return bool(committed)


def interruptions(shop, name, draw):
    """Yield a description of each case that harms the transaction."""
    places, lengths = [], []

    def interrupt(place):
        places.append(place)
        raise Interruption

    for _ in range(2):  # the first one imports
        request(shop, name, lambda call: lengths.append(run_until(call, 0, print)))
    for point, writes_first in draw.cases(name, [*itertools.product(range(1, lengths[1]), (True, False))], SAMPLE):
        disturb = functools.partial(run_until, point=point, action=interrupt)
        try:
            assert request(shop, name, disturb, writes_first=writes_first), "the transaction is lost"
        except Exception as error:  # noqa: BLE001 -- any error is a harm
            yield f"{name} at {places[-1:]}: {error!r}"


def statements(shop, name, draw):
    """Yield a description of each case that harms the transaction."""
    is_sqlite = connection.vendor == "sqlite"
    seen = []

    def disturb(call, number=0, kind="busy"):
        def hits(statement):
            seen.append(statement)
            return len(seen) == number

        seen.clear()
        with failing_sqlite(hits) if is_sqlite else failing_postgres(hits, ERRORS["postgres"][kind]):
            call()

    for _ in range(2):
        request(shop, name, disturb)
    assert seen or (is_sqlite and name in READS), f"{name} has no statement on Django's connection"
    cases = itertools.product(range(1, len(seen) + 1), ["interrupt"] if is_sqlite else ERRORS["postgres"])
    for number, kind in draw.cases(name, list(cases), SAMPLE):
        try:
            if not request(shop, name, functools.partial(disturb, number=number, kind=kind)):
                assert name in ENQUEUES or kind == "cut" or seen[number - 1].startswith(UNPROTECTED), "it is lost"
        except Exception as error:  # noqa: BLE001 -- any error is a harm
            yield f"{name} with {kind} in {seen[number - 1 : number]}: {error!r}"


@contextmanager
def failing_sqlite(hits):
    """SQLite interrupts the statement. If that is a write, it rolls back the whole transaction."""
    driver, due = connection.connection, []
    driver.set_trace_callback(lambda statement: due.extend([True] * hits(statement)))
    driver.set_progress_handler(lambda: bool(due) and due.pop(), 1)
    try:
        yield
    finally:
        driver.set_trace_callback(None)
        driver.set_progress_handler(None, 1)


@contextmanager
def failing_postgres(hits, sqlstate):
    """The server gets a statement that fails instead, whether dibs uses psycopg's cursor or its libpq."""
    from psycopg import Cursor

    from dibs.brokers.postgres.libpq.connection import PostgresConnection

    send, execute, failing = PostgresConnection._send, Cursor.execute, failing_statement(sqlstate)

    def send_failing(own, queued):
        assert own._libpq is connection.connection.pgconn, "it uses a second connection"
        send(own, [failing if hits(each[0].decode()) else each for each in queued])

    def execute_failing(cursor, statement, *values, **options):
        return execute(cursor, failing[0]) if hits(statement) else execute(cursor, statement, *values, **options)

    with patch.object(PostgresConnection, "_send", send_failing), patch.object(Cursor, "execute", execute_failing):
        yield


def main(kind, url, draw):
    shop = open_shop(url)
    for name, part in draw.split(ENQUEUES + READS):
        for harm in {"interruptions": interruptions, "statements": statements}[kind](shop, name, part):
            print(harm, flush=True)
            os._exit(1)  # closing may wait for a lock that is never released


if __name__ == "__main__":
    main(*sys.argv[1:3], Draw.parse(*sys.argv[3:]))
