"""A receipt has room for 8 million workers and a trillion claims. Both counters wrap around."""

import sqlite3
from contextlib import closing

import pytest

from dibs.brokers.sql.workers import CLAIM_BITS
from dibs.errors import ReceiptLost
from dibs.outcome import Done
from tests.support.waiting import job, receive, until

LAST = 2**23 - 1

pytestmark = pytest.mark.parametrize("world", ["sqlite", "postgres"], indirect=True)


def sql(world, statement):
    if world.name == "postgres":
        return world.sql(statement.replace("dibs_workers", "dibs.dibs_workers"))
    with closing(sqlite3.connect(world.path, timeout=60)) as connection, connection:
        return connection.execute(statement).fetchall()


def set_starts(world, count):
    if world.name == "postgres":
        sql(world, f"SELECT setval(pg_get_serial_sequence('dibs_workers', 'id'), {count})")
    else:
        sql(world, f"UPDATE sqlite_sequence SET seq = {count} WHERE name = 'dibs_workers'")


def hold(broker):
    broker.send([job("a")])
    consumer = broker.consume(["a"], limit=1)
    (delivery,) = receive(consumer, 1)
    return consumer, delivery


def test_after_the_last_id_workers_get_the_free_ones_from_the_first_on(world):
    broker = world.open()
    holders = [hold(broker)]
    set_starts(world, LAST - 1)

    holders += [hold(broker) for _ in range(3)]

    assert [delivery.receipt[1] >> CLAIM_BITS for _, delivery in holders] == [1, LAST, 2, 3]
    for consumer, delivery in holders:
        consumer.settle([(delivery, Done())])
    assert {broker.ledger.job(delivery.message.id).status for _, delivery in holders} == {"done"}


def test_a_receipt_of_an_earlier_worker_with_the_same_id_is_refused(world):
    broker = world.open()
    earlier, stale = hold(broker)
    earlier.close()
    set_starts(world, LAST)
    later = broker.consume(["a"], limit=1)
    (fresh,) = receive(later, 1)

    with pytest.raises(ReceiptLost):
        later.settle([(stale, Done())])

    assert stale.receipt[1] >> CLAIM_BITS == fresh.receipt[1] >> CLAIM_BITS
    assert stale.receipt[1] != fresh.receipt[1]
    assert broker.ledger.job(fresh.message.id).status == "running"


def test_a_dead_worker_with_an_id_beyond_the_last_is_removed(world):
    broker = world.open()
    broker.consume(["a"], limit=1).close()
    set_starts(world, LAST)
    columns = "slot, pid, started, host, boot, liveness, queues"
    sql(world, f"INSERT INTO dibs_workers ({columns}) VALUES (0, 1, 0, 'host', 'an earlier boot', '', '[]')")
    judge = broker.consume(["a"], limit=1)
    if world.name == "postgres":
        world.sql("UPDATE dibs.dibs_sessions SET beat = beat - interval '1 day' WHERE worker > %s", [LAST])

    until(lambda: judge.receive(1) or len(sql(world, "SELECT id FROM dibs_workers")) == 1)

    assert sql(world, "SELECT id FROM dibs_workers") == [(2,)]


def test_the_last_claim_number_is_followed_by_the_first(world):
    broker = world.open()
    broker.consume(["a"], limit=1).close()
    consumer = broker.consume(["a"], limit=1)
    shared = consumer._thread._consumer if world.name == "postgres" else consumer
    shared._claimer._claims = 2**CLAIM_BITS - 1
    broker.send([job("a")])

    (delivery,) = receive(consumer, 1)
    consumer.settle([(delivery, Done())])

    assert broker.ledger.job(delivery.message.id).status == "done"
