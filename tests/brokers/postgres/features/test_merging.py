"""Unique calls while other transactions claim, cancel and merge. The conformance suite holds their rules."""

import itertools
import threading

import pytest

from dibs import Done, RetryIn
from dibs.brokers.postgres import database
from dibs.brokers.postgres.tables.job_table import PostgresJobTable
from tests.brokers.postgres.gate_races import HOUR, ids, open_shop_fixture, race_fixture  # noqa: F401
from tests.support.waiting import TIMEOUT, receive, until


def stored(world):
    return [job_id for (job_id,) in world.sql("SELECT id FROM dibs.dibs_jobs ORDER BY seq")]


def test_every_call_leads_to_a_job_that_starts_or_is_cancelled_after_it(open_shop, race):
    shop, clock = open_shop(), itertools.count()
    calls, ended, is_over = [], {}, threading.Event()

    def produce(producer):
        for _ in range(25):
            called = next(clock)
            calls.append((called, producer.unique.enqueue(1).id))

    def work(consumer):
        while (is_last := is_over.is_set()) | bool(got := consumer.receive(1)) or not is_over.wait(0.005):
            if got:
                ended[got[0].message.id] = next(clock)
                consumer.settle([(got[0], Done(None))])
            elif is_last:
                return

    def cancel(canceller):
        while not is_over.wait(0.02):
            if calls and canceller.app.broker.cancel([job_id := calls[-1][1]])[job_id] == "cancelled":
                ended[job_id] = next(clock)

    others = [race.threads.submit(work, shop.consume()) for _ in range(2)]
    others.append(race.threads.submit(cancel, open_shop()))
    try:
        list(race.threads.map(produce, [open_shop(), open_shop()]))
    finally:
        is_over.set()
    for each in others:
        each.result()
    ended |= dict.fromkeys(ids(shop.consumer.receive(1)), next(clock))

    assert len(calls) == 50
    assert [job_id for called, job_id in calls if ended.get(job_id, -1) < called] == []


def test_two_first_calls_of_a_key_become_one_job(open_shop, race, postgres_world):
    one, other = open_shop(), open_shop()

    with race.stopped(lambda: one.unique.enqueue(1), before="park") as first:
        second = race.blocked(lambda: other.unique.enqueue(1))

    assert [first.result().id] == [second.result().id] == stored(postgres_world)


def test_a_call_that_meets_a_claim_gets_a_run_of_its_own(open_shop, race):
    shop = open_shop()
    job = shop.unique.enqueue(1)

    with race.stopped(lambda: shop.consumer.receive(1), before="make_durable") as claim:
        call = race.blocked(lambda: shop.unique.enqueue(1))

    assert ids(claim.result()) == [job.id] != [call.result().id]
    shop.consumer.settle([(claim.result()[0], Done(None))])
    assert shop.start(call.result())


def test_a_skipping_call_that_meets_a_claim_joins_the_running_job(open_shop, race):
    shop = open_shop()
    job = shop.skipping.enqueue(1)

    with race.stopped(lambda: shop.consumer.receive(1), before="make_durable"):
        call = race.blocked(lambda: shop.skipping.enqueue(1))

    assert call.result().id == job.id


def test_a_call_that_meets_a_cancel_gets_a_run_of_its_own(open_shop, race):
    shop, producer = open_shop(), open_shop()
    job = shop.unique.enqueue(1)

    with race.stopped(job.cancel, before="cancel_requested", of=PostgresJobTable):
        call = race.blocked(lambda: producer.unique.enqueue(1))

    assert shop.start(call.result()).message.id != job.id
    assert job.info().status == "cancelled"


def test_a_job_does_not_start_during_a_merge_and_other_jobs_do(open_shop, race):
    shop, producer = open_shop(), open_shop()
    job, other = shop.unique.enqueue(1), shop.unique.enqueue(2)

    with race.stopped(lambda: producer.unique.using(priority=9).enqueue(1), before="park") as call:
        shop.start(other)

    assert call.result().id == job.id
    assert shop.start(job).message.priority == 9


def test_a_retry_and_a_return_succeed_while_their_key_has_a_waiting_job(open_shop):
    shop = open_shop()
    leaving = shop.consume()
    retried, returned = shop.unique.enqueue(1), shop.unique.enqueue(2)
    failed = shop.start(retried).message.after_failure("failed")
    shop.start(returned, on=leaving)
    following = [shop.unique.enqueue(1), shop.unique.enqueue(2)]

    shop.end(retried, RetryIn(0, failed))
    shop.stop(leaving)

    shop.start(following[0], returned)
    assert shop.starts_nothing()
    shop.end(following[0])
    shop.end(returned)
    assert shop.start(retried, following[1])


def test_a_batch_of_more_keys_than_the_server_has_locks_is_merged(open_shop, race, postgres_world):
    shop = open_shop()
    calls = [shop.unique.prepare(key) for key in [*range(600), 0]]

    with race.stopped(lambda: shop.app.enqueue_many(calls), before="park") as batch:
        ((locks,),) = postgres_world.sql("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'")

    assert locks < 300
    assert len(set(ids(batch.result()))) == 600


def test_the_server_gives_a_large_batch_more_time_than_a_frozen_client(open_shop, race, postgres_world, monkeypatch):
    shop = open_shop()
    first = shop.unique.enqueue(-1)
    shop.app.broker._engine._shared.close()  # the next connection has the new setting
    monkeypatch.setattr(database, "_FROZEN", 0.05)
    monkeypatch.setattr("dibs.brokers.postgres.timeouts._PER_THOUSAND", HOUR)
    calls = [shop.unique.prepare(key) for key in range(1000)]
    query = """
        SELECT 1 FROM pg_stat_activity WHERE datname = current_database()
        AND state = 'idle in transaction' AND state_change < now() - interval '0.2 s'"""

    with race.stopped(lambda: shop.app.enqueue_many(calls), before="park") as batch:
        until(lambda: postgres_world.sql(query))

    assert ids([first, *batch.result()]) == stored(postgres_world)


@pytest.fixture
def caller(postgres_world):
    with postgres_world.connect(autocommit=False) as connection:
        yield connection


def test_calls_in_a_transaction_are_merged_by_a_worker_before_they_are_due(open_shop, caller, postgres_world):
    shop = open_shop()
    task = shop.unique.using(delay=HOUR, tags={"n": 1})
    job = task.enqueue(1, "first")
    calls = shop.app.enqueue_in(caller, [task.prepare(1, "x" * 20_000), task.prepare(1), task.prepare(2)])
    caller.commit()

    assert shop.starts_nothing()

    assert stored(postgres_world) == [job.id, calls[2].id]
    assert [call.info().id for call in calls] == [job.id, job.id, calls[2].id]
    assert postgres_world.sql("SELECT job FROM dibs.dibs_tags ORDER BY number") == [(job.id,), (calls[2].id,)]
    assert postgres_world.sql("SELECT job FROM dibs.dibs_bodies") == []


def test_a_call_in_a_transaction_brings_its_job_forward_and_gets_its_result(open_shop, caller, race):
    shop = open_shop()
    job = shop.unique.using(delay=HOUR).enqueue(1)
    (call,) = shop.app.enqueue_in(caller, [shop.unique.prepare(1)])
    caller.commit()
    ending = shop.app.broker.ledger.watch(call.id, is_ours=True)

    shop.start(job)
    shop.end(job, Done(b"7"))

    assert ending.result(TIMEOUT).result == b"7"
    assert call.result(TIMEOUT) == 7


def test_an_open_transaction_blocks_nothing_and_its_call_runs_after_the_commit(open_shop, caller):
    shop = open_shop()
    job = shop.unique.enqueue(1)
    (call,) = shop.app.enqueue_in(caller, [shop.unique.prepare(1)])

    assert shop.unique.enqueue(1).id == job.id
    shop.start(job)
    caller.commit()

    assert shop.starts_nothing()
    shop.end(job)
    assert shop.start(call)


def test_two_workers_do_not_both_merge_a_call(open_shop, caller, race, postgres_world):
    shop = open_shop()
    other = shop.consume()
    calls = shop.app.enqueue_in(caller, [shop.unique.prepare(1), shop.unique.prepare(1), shop.limited.prepare(1)])
    caller.commit()

    with race.stopped(lambda: receive(shop.consumer, 2), before="park") as claim:
        assert other.receive(3) == []

    assert sorted(ids(claim.result())) == sorted(stored(postgres_world)) == sorted(ids([calls[0], calls[2]]))


def test_a_cancel_follows_a_call_that_a_worker_is_merging(open_shop, caller, race):
    shop, canceller = open_shop(), open_shop()
    job = shop.unique.using(delay=HOUR).enqueue(1)
    (call,) = shop.app.enqueue_in(caller, [shop.unique.using(delay=HOUR).prepare(1)])
    caller.commit()

    with race.stopped(
        lambda: canceller.app.broker.cancel([call.id]), before="lock_jobs", of=PostgresJobTable
    ) as asked:
        assert shop.starts_nothing()

    assert (asked.result(), job.info().status) == ({call.id: "cancelled"}, "cancelled")


def test_a_nul_in_keys_and_headers_survives_a_merge(open_shop, caller):
    shop, text = open_shop(), "a\0 \\u0000 é"
    shop.app.header("text", in_unique_key=False)
    task = shop.both.using(headers={"text": text})
    job = task.enqueue(text, text)
    (call,) = shop.app.enqueue_in(caller, [task.using(queue="other").prepare(text, text)])
    caller.commit()

    assert shop.start(job, on=shop.consume("other")).message.headers["text"] == text
    assert (call.info().id, shop.counts("api")) == (job.id, (1, 0, 0))


def test_a_call_that_is_cancelled_before_its_merge_leaves_the_job_alone(open_shop, caller):
    shop = open_shop()
    job = shop.unique.enqueue(1)
    (call,) = shop.app.enqueue_in(caller, [shop.unique.using(priority=9).prepare(1)])
    caller.commit()

    call.cancel()

    assert shop.start(job).message.priority != 9
    assert call.info().status == "cancelled"
