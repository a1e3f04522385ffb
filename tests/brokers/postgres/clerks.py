"""Runs the transitions on a connection of its own, without a worker's thread, lease or upkeep."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from dibs.brokers.postgres import database
from dibs.brokers.postgres.session import PostgresSession
from dibs.brokers.postgres.tables import job_table
from dibs.brokers.sql import workers
from dibs.brokers.sql.rows import NewJobs
from dibs.brokers.sql.transitions import Transaction
from dibs.model.message import Message, new_id, now_ms
from tests.support.waiting import TIMEOUT, until

HOUR = 3600

_JOIN = """
INSERT INTO dibs_workers (slot, pid, started, host, boot, liveness, queues) VALUES (0, 1, 0, 'h', '', '', '[]')
RETURNING id
"""
_WORK = """
SELECT sum(pg_stat_get_xact_blocks_fetched(oid) + pg_stat_get_xact_tuples_returned(oid))
FROM pg_class WHERE relnamespace = 'dibs'::regnamespace
"""


class Clerk:
    def __init__(self, world):
        self.broker = world.open(handover_timeout=TIMEOUT)
        source = self.broker._engine._database
        self.connection = source.connect()
        self.clock = source.clock
        self.jobs = PostgresSession(source, self.connection).jobs
        self.id = self.connection.execute(_JOIN).fetchone()[0]
        self._receipt = self.id << workers.CLAIM_BITS

    @contextmanager
    def changing(self):
        with self.connection.transaction():
            yield Transaction(self.connection, self.jobs)

    @contextmanager
    def uncommitted(self, action):
        """Keep a transaction open for the block, after the server has run `action(clerk)`."""
        with self.changing():
            action(self)
            self.connection.flush()
            yield

    def send(self, messages):
        with self.changing() as changing:
            changing.enqueue([NewJobs(messages, "")])

    def claim(self, limit=1):
        self._receipt += 1
        with self.changing() as changing:
            return list(changing.claim("q", self._receipt, limit))

    def settle(self, deliveries, outcome):
        """Return the lost deliveries."""
        with self.changing() as changing:
            return changing.settle([(each, outcome) for each in deliveries], "h:1").lost

    def cancel(self, job_id):
        with self.changing() as changing:
            return changing.cancel({job_id: job_id})[job_id]

    def recover(self, other):
        with self.changing() as changing:
            self.connection.execute("SELECT FROM dibs_workers WHERE id = ? FOR UPDATE", (other.id,))
            return changing.recover(workers.Worker(other.id, "h", 1, "", "", "[]", 0)).requeued

    def prune(self, most):
        with self.changing() as changing:
            return changing.prune(most) if self.jobs.has_forgettable(self.connection) else 0

    def work(self, action):
        """Return the pages and the index entries that `action` reads."""
        with self.changing():
            before = self.connection.execute(_WORK).fetchone()[0]
            action()
            return self.connection.execute(_WORK).fetchone()[0] - before


@pytest.fixture(name="new_clerk")
def new_clerk_fixture(postgres_world, monkeypatch):
    monkeypatch.setattr(database, "_FROZEN", HOUR)
    monkeypatch.setattr(job_table, "BOOKMARKS_LAST", HOUR)
    clerks = []

    def new_clerk():
        clerks.append(Clerk(postgres_world))
        return clerks[-1]

    yield new_clerk
    for clerk in clerks:
        clerk.connection.close()


def race(world, first, action, rival):
    """Run `rival` until it waits for the transaction of `action(first)`. Commit that, and return its result."""
    query = """
        SELECT 1 FROM pg_stat_activity
        WHERE datname = current_database() AND (wait_event_type = 'Lock' OR wait_event = 'PgSleep')"""
    with ThreadPoolExecutor(1) as threads:
        with first.uncommitted(action):
            future = threads.submit(rival)
            until(lambda: future.done() or world.sql(query))
        return future.result(TIMEOUT)


def outlast_transactions(world):
    """Wait for the transactions that are open now, in the databases of other tests too.

    When one of them ends, the next claim reads all rows that are newer than it, which spoils a count of work.
    """
    ((now,),) = world.sql("SELECT pg_current_xact_id()::text")
    until(lambda: world.sql("SELECT 1 WHERE pg_snapshot_xmin(pg_current_snapshot()) > %s::xid8", [now]))


def messages(count=1, **fields):
    fields = {"body": b"[]", "queue": "q", "task": "t", "enqueued": now_ms(), "keep": HOUR} | fields
    return [Message(**{"id": new_id(fields["enqueued"])} | fields) for _ in range(count)]


def ids(things):
    return [getattr(each, "message", each).id for each in things]
