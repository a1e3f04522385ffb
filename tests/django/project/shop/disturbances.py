"""Holds up the reads of dibs inside a transaction on PostgreSQL, for `test_failing_reads.py`."""

import signal
import threading
import time
from contextlib import closing

import psycopg
from django.db import Error, connection, transaction

from dibs import BrokerBusy
from shop.models import Order

WAITING = "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"


def connect(**options):
    return closing(psycopg.connect(**connection.get_connection_params(), **options))


def request(call, table, *, first="SELECT 1", meanwhile=None):
    """Save an order and make a call while a table is locked. Say how the call and the transaction ended.

    `meanwhile` gets an administrator's connection once the call waits for the lock.
    """
    orders, committed = Order.objects.count(), []
    with connect() as locker:
        try:
            with transaction.atomic():
                Order.objects.create()
                transaction.on_commit(lambda: committed.append(True))
                locker.execute(f"LOCK dibs.{table}")
                connection.cursor().execute(first)
                if meanwhile:
                    threading.Thread(target=when_waiting, args=[meanwhile], daemon=True).start()
                try:
                    answer = call()
                except BrokerBusy:
                    answer = "BrokerBusy"
                except BaseException as error:  # noqa: BLE001 -- the worst that a program can do
                    answer = type(error).__name__
                locker.rollback()
        except Error:
            assert (Order.objects.count(), committed) == (orders, [])
            return f"{answer}, lost"
    assert (Order.objects.count(), committed) == (orders + 1, [True]), answer
    return f"{answer}, kept"


def current_role():
    with connection.cursor() as cursor:
        cursor.execute("SELECT current_user")
        return cursor.fetchone()[0]


def when_waiting(action):
    with connect(autocommit=True) as admin:
        while not admin.execute(WAITING).fetchall():
            time.sleep(0.01)
        action(admin)


def raising(kind):
    """Return a `meanwhile` that makes a signal's handler raise this exception."""

    def handle(*_):
        raise kind

    signal.signal(signal.SIGUSR1, handle)
    return lambda _: signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)


def cancel(admin):
    admin.execute(WAITING.replace("pid", "pg_cancel_backend(pid)"))


def disconnect(admin):
    admin.execute(WAITING.replace("pid", "pg_terminate_backend(pid)"))
