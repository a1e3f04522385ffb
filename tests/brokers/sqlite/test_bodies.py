"""Large bodies, which stand apart from their jobs' rows: they go when nobody needs them any more."""

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec
import pytest

from dibs.brokers.contract import Broker
from dibs.errors import JobExists
from dibs.ledger.job_info import BODY_BYTES
from dibs.model.message import Delivery, Message
from dibs.model.selection import EVERY
from dibs.outcome import Cancelled, Dead, Done, Released, RetryIn
from tests.support.waiting import job, receive
from tests.support.worlds_sqlite import SqliteWorld

LARGE = b"x" * (BODY_BYTES + 1)


@pytest.fixture
def world(tmp_path: Path) -> Iterator[SqliteWorld]:
    """A file that is yet to be made."""
    world = SqliteWorld(tmp_path)
    yield world
    world.close()


def apart(world: SqliteWorld) -> list[str]:
    """Return the jobs whose bodies stand apart."""
    with closing(sqlite3.connect(world.path)) as connection:
        return [job_id for (job_id,) in connection.execute("SELECT job FROM dibs_bodies ORDER BY job")]


def run(broker: Broker, outcome: Callable[[Delivery], Done | Dead | Cancelled | Released | RetryIn]) -> None:
    """Receive the one job that waits, and settle it so."""
    with closing(broker.consume(["a"], limit=1)) as consumer:
        (held,) = receive(consumer, 1)
        assert held.message.body == LARGE
        consumer.settle([(held, outcome(held))])


def test_a_claim_does_not_write_a_large_body_again(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a", b"x" * 10_000_000)])
    before = world.path.with_name("dibs.db-wal").stat().st_size

    with closing(broker.consume(["a"], limit=1)) as consumer:
        assert len(receive(consumer, 1)) == 1
        assert world.path.with_name("dibs.db-wal").stat().st_size - before < 1_000_000


def test_a_large_body_stands_apart_until_its_job_is_done(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a", LARGE, id="large"), job("b", LARGE[1:], id="small")])

    run(broker, lambda _: Released())
    run(broker, lambda held: RetryIn(0.0, msgspec.structs.replace(held.message, attempt=2)))
    run(broker, lambda _: Dead("failed", "boom"))
    broker.replay("a", EVERY)
    assert apart(world) == ["large"]
    run(broker, lambda _: Done(b"1"))

    assert apart(world) == []


@pytest.mark.parametrize("fields", [{}, {"is_private": True}, {"keep": 0.0}])
def test_nothing_of_it_is_left_when_its_job_is_not_kept(world: SqliteWorld, fields: dict[str, Any]) -> None:
    broker = world.open()

    def send() -> Message:
        message = job("a", LARGE, **fields)
        broker.send([message])
        return message

    send()
    broker.purge("a", state="ready")
    send()
    run(broker, lambda _: Dead("failed", "boom"))
    broker.drop("a", EVERY)
    if fields:
        broker.cancel([send().id])
        send()
        run(broker, lambda _: Cancelled())
    send()
    run(broker, lambda _: Done(b"1"))

    assert apart(world) == []


def test_a_refused_send_leaves_the_body_of_the_other_job_alone(world: SqliteWorld) -> None:
    broker = world.open()
    broker.send([job("a", LARGE, id="twice")])

    with pytest.raises(JobExists):
        broker.send([job("a", b"y" * (BODY_BYTES + 1), id="twice")])

    run(broker, lambda _: Done(b"1"))
