"""On the SQL engines, a batch stores what its jobs would store alone, and a claim is bounded in bytes."""

import random
from collections import Counter
from types import SimpleNamespace

import pytest
from msgspec.structs import asdict, replace

from dibs.brokers.sql import claims
from dibs.brokers.sql.recorder import Recorder
from dibs.brokers.sql.split_batch import split
from dibs.ledger.job_info import BODY_BYTES
from dibs.ledger.statistics import MINUTE
from dibs.ledger.tally import MinuteSums
from dibs.ledger.task_tally import TaskTally
from dibs.model.headers import SNOOZES, TAGS
from dibs.model.message import Delivery, now_ms
from dibs.outcome import Cancelled, Dead, Done, RetryIn, Run
from tests.schedules.stage import on
from tests.support.waiting import job, receive

#: The claim of `FREE_JOBS` such bodies exceeds the bound.
LARGE = b"x" * (claims.MOST_BYTES // claims.FREE_JOBS + 1)


def random_fields(chance, now):
    unusual = [
        {"headers": {"traceparent": str(chance.random())}},
        {"headers": {TAGS: {"user": "1"}}},
        {"headers": {SNOOZES: 1}},
        {"properties": {"reply_to": "me"}},
        {"due": now - 500},
        {"expires": now + 3_600_000},
        {"enqueued": None},
        {"attempt": 2, "error": "boom"},
        {"priority": 7},
        {"keep": 0},
        {"keep": 600},
        {"is_private": True},
        {"body": b"x" * (BODY_BYTES + 1)},
    ]
    fields = {
        "task": chance.choice("tu"),
        "content_type": "application/json",
        "enqueued": now - chance.randrange(900),
    }
    return fields | (chance.choice(unusual) if chance.random() < 0.4 else {})


def random_outcome(chance, message, now, *, may_fail):
    started = now - 100 * (chance.random() < 0.1)
    run = Run(started, started + chance.choice([0] * 12 + [3, -3]), ["a line"] * (chance.random() < 0.1))
    unusual = [Done(), Done(None, "too large", run), Done(b"", run=run)]
    if may_fail:
        unusual += [
            RetryIn(3600, message.after_failure("boom"), run),
            Dead("failed", "boom", run=run),
            Cancelled(run),
        ]
    return chance.choice(unusual) if chance.random() < 0.15 else Done(b"%d" % chance.randrange(999), run=run)


@on("sqlite", "memory", "postgres")
@pytest.mark.parametrize("seed", range(3))
def test_a_batch_stores_the_same_as_its_outcomes_alone(world, seed):
    broker, now = world.open(), now_ms()
    stored = []
    for name in ("together", "alone"):
        chance, queues = random.Random(seed), [f"{name}-a", f"{name}-b"]
        sent = [job(chance.choice(queues), id=f"{name}-{n}", **random_fields(chance, now)) for n in range(60)]
        consumer = broker.consume(queues, limit=len(sent))
        broker.send(sent)
        held = {each.message.id: each for each in receive(consumer, len(sent))}
        assert [held[each.id].message.headers for each in sent] == [each.headers for each in sent]
        outcomes = [(held[each.id], random_outcome(chance, each, now, may_fail=seed > 0)) for each in sent]

        for batch in [outcomes] if name == "together" else [[each] for each in outcomes]:
            consumer.settle(batch)

        sums, longest = Counter(), 0
        for minute in broker.ledger.minutes(0):
            if minute.queue in queues:
                longest = max(longest, minute.longest)
                for counter in ("done", "retried", "dead", "cancelled", "runs", "ran", "waits", "waited"):
                    sums[minute.queue[-1], counter] += getattr(minute, counter)
        stored.append(([describe(broker.ledger.job(each.message.id), end) for each, end in outcomes], sums, longest))
    assert stored[0] == stored[1]


def describe(info, outcome):
    """Return what is stored of a job, without its names and the times that the broker chose."""
    if info is None:
        return None
    found = {name: value for name, value in asdict(info).items() if name not in {"id", "queue", "due"}}
    return found if outcome.run else {name: found[name] for name in found.keys() - {"started", "ended", "runs"}}


@pytest.mark.parametrize("seed", range(20))
def test_first_runs_have_the_same_sums_as_single_outcomes(seed):
    chance, now = random.Random(seed), 1000 * MINUTE + 50 + 100 * (seed % 2)
    sent = [job(chance.choice("ab"), **random_fields(chance, now)) for _ in range(100)]
    outcomes = [
        (Delivery(message=each, receipt=(1, 1)), random_outcome(chance, each, now - 5, may_fail=True))
        for each in sent
    ]
    minutes, tasks = MinuteSums(), TaskTally()
    minutes.add_all(outcomes, prefix="n.", now=now)
    tasks.add_all(outcomes, now=now, skew=0)
    recorder = Recorder(SimpleNamespace(jobs=SimpleNamespace(now=lambda: now, skew=0)), "a")

    batch = split(outcomes)
    recorder.count(batch, ())

    assert batch.first_runs
    assert batch.to_sums("n.", now).minutes() == minutes.minutes()
    assert recorder._tally.take() == tasks.take()


@on("sqlite", "postgres")
def test_a_claim_of_different_jobs_keeps_their_fields_and_their_order(world):
    broker, chance = world.open(), random.Random(1)
    sent = [job("a", **(random_fields(chance, now_ms()) | {"due": None})) for _ in range(100)]
    broker.send(sent)

    got = [each.message for each in broker.consume(["a"], limit=100).receive(100)]

    def without_times(message):  # a server's clock may differ
        return replace(message, enqueued=bool(message.enqueued), expires=bool(message.expires))

    assert [*map(without_times, got)] == sorted(map(without_times, sent), key=lambda each: -each.priority)
    assert len({id(part) for each in got for part in (each.headers, each.properties)}) == 2 * len(got)


@on("sqlite", "postgres")
@pytest.mark.parametrize("fields", [{"body": LARGE}, {"headers": {"a": LARGE.decode()}}, {"error": LARGE.decode()}])
def test_a_claim_of_large_jobs_is_cut_and_the_next_one_follows_at_once(world, fields):
    broker = world.open()
    consumer = broker.consume(["a"], limit=1000)
    broker.send(sent := [job("a", **fields) for _ in range(claims.FREE_JOBS + 3)])

    first = consumer.receive(1000)

    assert len(first) == claims.FREE_JOBS
    assert consumer.timeout() == 0
    assert [each.message.id for each in first + consumer.receive(1000)] == [each.id for each in sent]


@on("sqlite")
def test_an_exchange_is_cut_too(world):
    broker = world.open()
    consumer = broker.consume(["a"], limit=1000)
    broker.send([job("a")])
    (held,) = receive(consumer, 1)
    broker.send([job("a", LARGE) for _ in range(claims.FREE_JOBS + 3)])

    assert len(consumer.exchange([(held, Done())], 1000)) == claims.FREE_JOBS
    assert consumer.timeout() == 0
    assert len(consumer.receive(1000)) == 3


@on("sqlite")
def test_the_claims_from_several_queues_share_the_bound(world):
    broker, queues = world.open(), ["a", "b", "c"]
    consumer = broker.consume(queues, limit=1000)
    broker.send([job(queue, LARGE) for queue in queues for _ in range(claims.FREE_JOBS // 2)])

    assert len(consumer.receive(1000)) == claims.FREE_JOBS
    assert consumer.timeout() == 0


@on("sqlite", "postgres")
def test_a_cut_claim_keeps_the_strict_order_of_queues(world):
    broker = world.open()
    consumer = broker.consume(["a", "b"], limit=1000)
    consumer.use_strict_order()
    broker.send([job("b"), *(job("a", LARGE) for _ in range(claims.FREE_JOBS + 1))])

    got = receive(consumer, claims.FREE_JOBS + 2)

    assert got[-1].message.queue == "b"
