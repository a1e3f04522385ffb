"""A worker prepares the statements that it repeats. Their plans outlast the statistics that they were made with."""

from contextlib import closing

import pytest

from dibs import Dibs
from dibs.brokers.postgres.consumer import worker_session
from dibs.brokers.postgres.consumer.worker_session import PostgresWorkerSession
from dibs.brokers.postgres.libpq.connection import PostgresConnection
from dibs.brokers.sql.consumer import pruner
from dibs.brokers.sql.reconciling import catalogs
from dibs.brokers.sql.schedules import scheduler
from dibs.outcome import Done
from dibs.schedules.registrations import Registration
from tests.support.waiting import job, receive, until

#: These have a row for each worker, paused task, limit or queue, so a statement may read all of them.
SMALL = {"dibs_workers", "dibs_catalogs", "dibs_pauses", "dibs_limits", "dibs_blocked_queues"}
MAINTENANCE = pruner.LEFTOVERS, scheduler.PEEK, catalogs.VERSION


def searches_without_index(plan):
    """Yield the tables that a plan reads row by row, in search of some."""
    if "Relation Name" in plan and "Filter" in plan and not {"Index Cond", "TID Cond"} & plan.keys():
        yield plan["Relation Name"]
    for part in plan.get("Plans", ()):
        yield from searches_without_index(part)


@pytest.mark.parametrize("statistics", ["SELECT", "VACUUM ANALYZE"], ids=["none", "of empty tables"])
def test_a_plan_that_was_made_for_empty_tables_searches_no_growing_one(postgres_world, statistics):
    database = postgres_world.open()._engine._database
    with closing(PostgresWorkerSession(database, ["a"], None)) as session:
        postgres_world.sql(statistics)
        run = session.connection.execute_verbatim
        run("SET plan_cache_mode = force_generic_plan")
        prepared = run("SELECT name, cardinality(parameter_types), statement FROM pg_prepared_statements").fetchall()
        searches = {}

        for name, count, statement in prepared:
            values = f"({', '.join(['NULL'] * count)})" if count else ""
            (((plan,),),) = run(f"EXPLAIN (FORMAT JSON) EXECUTE {name}{values}").fetchall()
            searches[statement] = set(searches_without_index(plan["Plan"])) - SMALL

    assert len(searches) == len(worker_session._FREQUENT)
    assert {statement: tables for statement, tables in searches.items() if tables} == {}


@pytest.mark.parametrize("is_pooled", [False, True], ids=["direct", "pgbouncer"])
def test_a_workers_maintenance_is_prepared_unless_a_pooler_is_between(
    postgres_world, start_pgbouncer, monkeypatch, is_pooled
):
    sent, send = {}, PostgresConnection._send

    def note(connection, queued):
        sent.update({text: text in connection._prepared for text, *_ in queued})
        send(connection, queued)

    monkeypatch.setattr(PostgresConnection, "_send", note)
    port = start_pgbouncer().port if is_pooled else None
    broker = postgres_world.open(postgres_world.url_for(port=port))
    texts = [broker._engine._database.bind(each).text for each in MAINTENANCE]
    broker.send([message := job("a", keep=0)])
    consumer = broker.consume(["a"], limit=1)
    consumer.run_in_background()
    registration = Registration(started=1, queues=("a",), catalog=Dibs("memory://").schedules._pack_catalog())
    consumer.schedule(registration)
    consumer.reconcile(registration)

    consumer.settle([(*receive(consumer, 1), Done(b"1"))])
    until(lambda: consumer.receive(1) == [] and sent.keys() >= {*texts})

    assert consumer.flush()
    assert broker.ledger.job(message.id) is None
    assert [sent[text] for text in texts] == [not is_pooled] * len(texts)
