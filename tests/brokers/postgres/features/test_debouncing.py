"""Debounced calls while several transactions run at once. The conformance suite holds their rules."""

import threading

import pytest

from dibs import Limit, Unique
from tests.brokers.postgres.gate_races import open_shop_fixture, race_fixture  # noqa: F401
from tests.support.waiting import until

AT_ONCE = Unique(by="key", debounce=0.001)
#: With `debounce=0` for its first call, a job is due when it is stored, and stays so. A job that becomes due later
#: is locked by the claim that finds it due, so a call would wait for a claim that the test has stopped.
DEBOUNCED = Unique(by="key", debounce=3600)


@pytest.mark.parametrize("calls", ["td", "tdd", "dtd", "dt", "dtt"])
def test_the_last_call_wins_whether_it_is_direct_or_in_a_transaction(open_shop, postgres_world, calls):
    shop = open_shop()
    index = shop.task("index", unique=AT_ONCE)
    texts = [str(number) * 20_000 for number in range(len(calls))]

    with postgres_world.connect(autocommit=False) as caller:
        for kind, text in zip(calls, texts, strict=True):
            call = index.using(tags={"text": text[0]}).prepare(1, text)
            job, *_ = shop.app.enqueue_in(caller, [call]) if kind == "t" else shop.app.enqueue_many([call])
            caller.commit()

    assert shop.start_next().json()["args"] == [1, texts[-1]]
    assert postgres_world.sql("SELECT job, text FROM dibs.dibs_tags") == [(job.info().id, texts[-1][0].encode())]
    assert postgres_world.sql("SELECT job FROM dibs.dibs_bodies") == [(job.info().id,)]


def test_a_retry_waits_for_a_call_that_is_being_stored_and_takes_its_arguments(open_shop, race):
    shop, other = open_shop(), open_shop()
    shop.start(job := shop.task("index", unique=AT_ONCE).enqueue(1, "old"))
    index = other.task("index", unique=AT_ONCE)

    with race.stopped(lambda: index.using(delay=3600).enqueue(1, "new"), before="park") as call:
        failure = race.blocked(lambda: shop.fail(job, 0))

    failure.result()
    assert call.result().id != job.id
    assert shop.start(job).message.json()["args"] == [1, "new"]


def test_a_call_in_a_transaction_reaches_every_waiting_job(open_shop, postgres_world):
    shop = open_shop()
    index = shop.task("index", unique=AT_ONCE)
    shop.start(job := index.enqueue(1, "first"))
    index.enqueue(1, "second")

    with postgres_world.connect(autocommit=False) as caller:
        shop.app.enqueue_in(caller, [index.prepare(1, "last")])
        shop.fail(job, 0)
        shop.has("index", waiting=2)
        caller.commit()

    for _ in range(2):
        got = shop.start_next()
        assert got.json()["args"] == [1, "last"]
        shop.end(got)


def test_a_job_that_has_got_another_limit_key_since_the_choice_waits_for_that_key(open_shop, race):
    shop = open_shop()
    index = shop.task("index", unique=DEBOUNCED, limit=Limit("api", running=1).by("note"))
    shop.start(holder := index.using(debounce=0).enqueue(1, "full"))
    job = index.using(debounce=0).enqueue(2, "free")
    got, merged = [], threading.Event()

    def receive():
        until(lambda: got.extend(shop.consumer.receive(1)) or merged.is_set())

    with race.stopped(receive, before="hold") as claim:
        index.enqueue(2, "full")
        merged.set()

    claim.result()
    assert got == []
    shop.end(holder)
    assert shop.start(job)


@pytest.mark.parametrize("before", [(), (Limit("wide", running=9),)], ids=["first", "further"])
def test_a_job_that_has_got_another_cost_since_the_choice_pays_that_cost(open_shop, race, before):
    shop = open_shop()
    index = shop.task(
        "index", unique=DEBOUNCED, limit=(*before, Limit("tokens", rate=500, per=500 * 3600, burst=9).cost("note"))
    )
    index.using(debounce=0).enqueue(1, 2)
    got = []

    with race.stopped(lambda: until(lambda: got.extend(shop.consumer.receive(1)) or got), before="hold") as claim:
        index.enqueue(1, 400)

    claim.result()
    assert [each.message.json()["args"] for each in got] == [[1, 400]]
    index.using(debounce=0).enqueue(2, 1)
    shop.has("tokens", running=1, waiting=1)
    assert shop.starts_nothing()


@pytest.mark.parametrize("last", ["final", "autosave"])
def test_a_call_without_debounce_starts_the_job_at_its_commit(open_shop, postgres_world, last):
    shop = open_shop()
    index = shop.task("index", unique=Unique(by="key", debounce=3600))
    job = index.enqueue(1, "draft")

    with postgres_world.connect(autocommit=False) as caller:
        shop.app.enqueue_in(caller, [index.using(debounce=0).prepare(1, "final")])
        if last == "autosave":
            index.enqueue(1, last)
        assert shop.starts_nothing()
        caller.commit()

    assert shop.start(job).message.json()["args"] == [1, last]
