"""Strict order while several transactions run at once. The conformance suite holds its rules."""

import pytest

from dibs import Limit
from dibs.brokers.postgres.tables.order_table import PostgresOrderTable
from dibs.brokers.sql.gate.ordering import OrderCheck
from tests.brokers.postgres.gate_races import HOUR, open_shop_fixture, race_fixture  # noqa: F401


@pytest.fixture
def shop(open_shop, monkeypatch):
    """Its workers never check for keys that were left closed, which would hide a lost race."""
    monkeypatch.setattr(OrderCheck, "check", lambda *_: False)
    return open_shop()


@pytest.fixture
def book(shop):
    return shop.task("book", limit=Limit("books", ordered=True).by("key"))


@pytest.fixture
def caller(postgres_world):
    with postgres_world.connect(autocommit=False) as connection:
        yield connection


def test_a_committed_job_has_its_place_before_any_worker_has_seen_it(shop, book, caller):
    _, first = shop.app.enqueue_in(
        caller, [shop.plain.using(delay=HOUR).prepare(1), book.using(queue="other").prepare(1)]
    )
    caller.commit()
    second = book.enqueue(1)

    assert shop.starts_nothing()
    shop.start(first, on=shop.consume("other"))
    shop.end(first)
    assert shop.start(second)


def test_an_open_transaction_holds_no_job_back_and_its_job_then_precedes_the_waiting_ones(shop, book, caller):
    (late,) = shop.app.enqueue_in(caller, [book.prepare(1)])
    running, waiting = book.enqueue(1), book.enqueue(1)

    shop.start(running)
    caller.commit()

    assert shop.starts_nothing()
    shop.end(running)
    shop.start(late)
    shop.end(late)
    assert shop.start(waiting)


def test_a_retry_stays_ahead_of_a_job_that_is_committed_later(shop, book, caller):
    (late,) = shop.app.enqueue_in(caller, [book.prepare(1)])
    shop.start(running := book.enqueue(1))
    caller.commit()

    shop.fail(running, 0)

    shop.start(running)
    shop.end(running)
    assert shop.start(late)


def test_an_end_waits_for_a_claim_that_is_holding_the_next_job_back(shop, book, race):
    first, second = book.using(delay=HOUR).enqueue(1), book.enqueue(1)

    with race.stopped(lambda: shop.consumer.receive(1), before="make_durable") as claim:
        cancel = race.blocked(lambda: shop.app.broker.cancel([first.id]))

    assert (claim.result(), cancel.result()) == ([], {first.id: "cancelled"})
    assert shop.start(second)


def test_a_claim_neither_waits_for_an_end_nor_holds_the_next_job_back(shop, book, open_shop, race):
    first, second, canceller = book.using(delay=HOUR).enqueue(1), book.enqueue(1), open_shop()
    canceller.stop(canceller.consumer)
    other_key = book.enqueue(2)

    with race.stopped(
        lambda: canceller.app.broker.cancel([first.id]), before="release_firsts", of=PostgresOrderTable
    ):
        shop.start(other_key)

    assert shop.start(second)
