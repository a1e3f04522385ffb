"""The schema works in a database that is published, restored from a dump, or emptied."""

import subprocess
from contextlib import closing

import pytest

from dibs.brokers.postgres.consumer import restoring
from dibs.brokers.postgres.consumer.worker_session import PostgresWorkerSession
from dibs.errors import BrokerUnavailable
from dibs.model.message import now_ms
from dibs.outcome import Done
from tests.brokers.postgres.clerks import HOUR, ids, messages, new_clerk_fixture  # noqa: F401
from tests.brokers.postgres.consumers import hold, long_lease_fixture  # noqa: F401
from tests.support.postgres_node import programs
from tests.support.waiting import job

pytestmark = pytest.mark.usefixtures("long_lease")

TABLES = "SELECT oid::regclass::text FROM pg_class WHERE relnamespace = 'dibs'::regnamespace AND relkind = 'r'"


def tables(world):
    return [name for (name,) in world.sql(TABLES)]


def pretend_restored(world):
    """Give the rows the transaction ids of a server that had run a billion transactions more."""
    for table in ("dibs_states", "dibs_waiting"):
        world.sql(f"UPDATE dibs.{table} SET xid = (xid::text::bigint + 1000000000)::text::xid8")


def test_a_publication_of_all_tables_lets_dibs_change_each_table(postgres_world):
    broker = postgres_world.open()
    broker.queues()
    postgres_world.sql("CREATE PUBLICATION everything FOR ALL TABLES")

    broker.check_storage()
    for table in tables(postgres_world):
        postgres_world.sql(f"DELETE FROM {table}")

    assert postgres_world.sql("SELECT count(*) FROM dibs.dibs_meta") == [(0,)]


def test_an_upgrade_warns_if_subscribers_need_its_tables(postgres_world, caplog):
    postgres_world.open().queues()
    postgres_world.sql("CREATE PUBLICATION everything FOR ALL TABLES; DROP FUNCTION dibs.dibs_job")
    postgres_world.open().queues()
    assert "publication" not in caplog.text
    postgres_world.sql("DROP TABLE dibs.dibs_tasks")

    postgres_world.open().queues()

    assert "publication 'everything'" in caplog.text


def test_a_dump_without_data_gives_an_empty_broker(postgres_world):
    postgres_world.open().send([job("a")])
    dump = [programs() / "pg_dump", "--schema-only", "--clean", postgres_world.url]
    script = subprocess.run(dump, check=True, capture_output=True).stdout
    subprocess.run([programs() / "psql", "-X", postgres_world.url], input=script, check=True, capture_output=True)
    assert postgres_world.sql("SELECT count(*) FROM dibs.dibs_meta") == [(0,)]

    consumer, delivery = hold(postgres_world)
    consumer.settle([(delivery, Done())])
    postgres_world.open().check_storage()

    assert postgres_world.open().ledger.job(delivery.message.id).status == "done"


def test_new_jobs_do_not_overtake_restored_ones(postgres_world, monkeypatch):
    monkeypatch.setattr(restoring, "_BATCH", 2)
    broker = postgres_world.open()
    restored, new = [job("a") for _ in range(5)], job("a")
    for message in restored:
        broker.send([message])
    pretend_restored(postgres_world)

    consumer = broker.consume(["a"], limit=6)
    broker.send([new])

    assert ids(consumer.receive(1)[0] for _ in range(6)) == ids([*restored, new])


def test_restored_jobs_that_are_not_due_cost_a_claim_nothing(postgres_world, new_clerk):
    clerk = new_clerk()
    clerk.send(messages(2000, due=now_ms() + HOUR * 1000))
    pretend_restored(postgres_world)

    postgres_world.open().consume(["q"], limit=1)
    clerk.claim()

    assert clerk.work(clerk.claim) < 500
    assert postgres_world.open().queues()[0].delayed == 2000


def test_restored_jobs_that_are_parked_get_an_id_of_this_server(postgres_world):
    postgres_world.open().queues()
    postgres_world.sql("INSERT INTO dibs.dibs_waiting (place, not_before, rank, of_queue) VALUES (1, 1e15, 0, 'a')")
    pretend_restored(postgres_world)

    postgres_world.open().consume(["a"], limit=1)

    assert postgres_world.sql("SELECT xid < pg_current_xact_id() FROM dibs.dibs_waiting") == [(True,)]


def test_a_heartbeat_fails_if_another_worker_got_the_id_after_the_tables_were_emptied(postgres_world):
    database = postgres_world.open()._engine._database
    first = PostgresWorkerSession(database, ["a"], None)
    with closing(first.connection):
        postgres_world.sql(f"TRUNCATE {', '.join(tables(postgres_world))} RESTART IDENTITY")
        with closing(PostgresWorkerSession(database, ["a"], None)) as second:
            assert first.id == second.id

            with pytest.raises(BrokerUnavailable, match="took this worker for dead"):
                first.lease.renew(0)
