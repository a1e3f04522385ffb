"""Makes, fills, counts and prunes the tables in which a SQL broker keeps its flows."""

import sqlite3
from contextlib import closing, contextmanager

from dibs.brokers.flows.records import FlowRecord
from dibs.brokers.flows.table import HoldingFlowTable
from dibs.brokers.sql.flows import pictures
from dibs.brokers.sql.transitions import Transaction


@contextmanager
def new_table():
    with closing(sqlite3.connect(":memory:")) as connection:
        yield HoldingFlowTable(connection)


def member(job, *needs, any_end=(), flow="f", version=1):
    inputs = (*((name, True, True) for name in needs), *((name, False, True) for name in any_end))
    return FlowRecord(job, flow, version, "pending" if inputs else "ready", 1, b"call", "", "task", "q", inputs)


def count_rows(mill, *tables):
    with mill.app.broker._engine.snapshot() as connection:
        return [connection.execute(f"SELECT count(*) FROM {table}").fetchone()[0] for table in tables]


@contextmanager
def writing(mill):
    with mill.app.broker._engine.session() as session, session.write():
        yield session


def prune(mill, *, later=0, most=500):
    """Do what a worker does ten minutes after the flows' ends, and review the pictures as it would `later` ms on."""
    with writing(mill) as session:
        now = session.jobs.now() + later
        while Transaction(session.connection, session.jobs).prune_flows(now + 60_000, most):
            pass
        now = session.jobs.now() + later
        while due := pictures.find_due(session.connection, now, most):
            pictures.review(session.connection, due, now, most)


def with_letter(mill, value=1):
    """Finish a flow that has a dead letter, and return the letter's call and the last job."""
    mill.broken.add(value)
    letter = mill.number.prepare(value)
    job = mill.finish.using(keep=600).enqueue([letter.ended, mill.number.prepare(0).ended])
    mill.result(job)
    return letter, job
