"""On the SQL engines, a batch stores what its jobs would store alone, and a claim is bounded in bytes."""

import random
from collections import Counter
from contextlib import nullcontext
from types import SimpleNamespace

import pytest
from msgspec.structs import asdict, replace

from dibs.brokers.batches import DoneGroup, Group, join, parts_of
from dibs.brokers.postgres import results as postgres_results
from dibs.brokers.sql import cancel_requests, claimed_rows
from dibs.brokers.sql.claimed_rows import ClaimedGroup
from dibs.brokers.sql.ledger.recorder import Recorder
from dibs.brokers.sql.split_batch import split
from dibs.brokers.sqlite import results as sqlite_results
from dibs.errors import ReceiptLost
from dibs.ledger.job_info import BODY_BYTES
from dibs.ledger.statistics import MINUTE
from dibs.ledger.tally import MinuteSums
from dibs.ledger.task_tally import TaskTally
from dibs.metrics.tally import OutcomeCounters
from dibs.model.headers import SNOOZES, TAGS
from dibs.model.keys import KEYS
from dibs.model.message import Delivery, now_ms
from dibs.outcome import Cancelled, Dead, Done, RetryIn, Run
from tests.conformance.asking import a_run, status
from tests.schedules.stage import on
from tests.support.grouping import as_done
from tests.support.waiting import TIMEOUT, job, receive, until

#: The claim of `FEW_JOBS` such bodies exceeds the bound.
LARGE = b"x" * (claimed_rows.MOST_BYTES // claimed_rows.FEW_JOBS + 1)


@pytest.fixture
def grouping():
    """Replace the fixture of this folder: these tests make their own groups."""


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

        stored.append(read_stored(broker, queues, outcomes))
    assert stored[0] == stored[1]


def read_stored(broker, queues, outcomes):
    """Return what is stored of the jobs, and the statistics of their queues."""
    sums, longest = Counter(), 0
    for minute in broker.ledger.minutes(0):
        if minute.queue in queues:
            longest = max(longest, minute.longest)
            for counter in ("done", "retried", "dead", "cancelled", "runs", "ran", "waits", "waited"):
                sums[minute.queue[-1], counter] += getattr(minute, counter)
    return [describe(broker.ledger.job(each.message.id), end) for each, end in outcomes], sums, longest


def describe(info, outcome):
    """Return what is stored of a job, without its names and the times that the broker chose."""
    if info is None:
        return None
    found = {name: value for name, value in asdict(info).items() if name not in {"id", "queue", "due"}}
    return found if outcome.run else {name: found[name] for name in found.keys() - {"started", "ended", "runs"}}


def random_done(chance, now, *, has_wrong_clock=False):
    started = now - chance.choice([0, 0, 100, 2000] if has_wrong_clock else [0, 20])
    took = chance.choice([0, 0, 1, 3, 40, -3 * has_wrong_clock])
    return Done(b"%d" % chance.randrange(999), run=Run(started, started + took, ["a line"] * (chance.random() < 0.2)))


def random_group(chance, now):
    """Return a group as a claim makes it, with one task or several, and with or without due times."""
    seqs, tasks = range(chance.randrange(8, 30)), chance.choice(["t", "tu", "tuv"])
    dues = chance.choice([[None], [None, now - 200, now - 300]])
    claimed = ClaimedGroup(
        *(5, 1, 0, 0, None, 600_000, 0, "application/json", None, None, 0),
        seqs=seqs,
        ids=[f"job-{seq}" for seq in seqs],
        tasks=[chance.choice(tasks) for _ in seqs],
        enqueued=[now - chance.randrange(400, 900) for _ in seqs],
        bodies=[b"{}" for _ in seqs],
        dues=[chance.choice(dues) for _ in seqs],
    )
    return claimed_rows.to_deliveries([claimed], chance.choice("ab"), 1)


def random_batch(chance, now):
    """Return groups of done jobs between single outcomes. One of the groups has negative durations and waits."""
    parts = []
    for number in range(5):
        group = random_group(chance, now)
        parts.append(as_done(group, [random_done(chance, now, has_wrong_clock=number == 2) for _ in group]))
        sent = [job(chance.choice("ab"), **random_fields(chance, now)) for _ in range(chance.randrange(9))]
        ends = [random_outcome(chance, each, now, may_fail=True) for each in sent]
        parts.append([(Delivery(message=each, receipt=(1, 1)), end) for each, end in zip(sent, ends, strict=True)])
    batch = join(*parts)
    assert forms(batch) == {DoneGroup, list}
    return batch


def forms(batch):
    return {type(part) for part in parts_of(batch)}


@pytest.mark.parametrize("seed", range(20))
def test_groups_give_the_same_metrics_as_single_outcomes(seed):
    outcomes = random_batch(random.Random(seed), now_ms())
    grouped, single = OutcomeCounters("tu"), OutcomeCounters("tu")

    grouped.count(outcomes)
    single.count(list(outcomes))

    def values(counters):
        return sorted(repr((family.name, sample)) for family in counters.families() for sample in family.samples)

    assert values(grouped) == values(single)
    assert grouped.last_ready_since() == single.last_ready_since()


@pytest.mark.parametrize("seed", range(20))
def test_groups_are_split_into_the_same_columns_as_single_outcomes(seed):
    outcomes = random_batch(random.Random(seed), now_ms())
    with_runs = join(
        *[part if type(part) is DoneGroup else [each for each in part if each[1].run] for part in outcomes.parts]
    )

    grouped, single = split(with_runs), split(list(with_runs))

    for name in ("finished", "ids", "logs", "rest", "size", "is_simply_done"):
        assert getattr(grouped, name) == getattr(single, name), name


@pytest.mark.parametrize("seed", range(20))
def test_first_runs_have_the_same_sums_as_single_outcomes(seed):
    now = 1000 * MINUTE + 10 + 100 * (seed % 2)  # with the first of these, some runs began in the last minute
    outcomes = random_batch(random.Random(seed), now - 5)
    minutes, tasks = MinuteSums(), TaskTally()
    minutes.add_all(list(outcomes), prefix="n.", now=now)
    tasks.add_all(list(outcomes), now=now, skew=0)
    recorder = Recorder(SimpleNamespace(jobs=SimpleNamespace(now=lambda: now, skew=0)), "a")

    batch = split(outcomes)
    recorder.count(batch, ())

    assert batch.first_runs
    assert batch.to_sums("n.", now).minutes() == minutes.minutes()
    assert recorder._tally.take() == tasks.take()


def claim(broker, sent, *, uses_groups=True):
    """Enqueue jobs for one queue, and return a consumer and its one claim of them all."""
    broker.send(sent)
    consumer = broker.consume([sent[0].queue], limit=len(sent))
    if uses_groups:
        consumer.use_groups()
    got = consumer.receive(len(sent))
    assert len(got) == len(sent)
    return consumer, got


def calls(queue, count=12):
    return [job(queue, task="t", enqueued=now_ms()) for _ in range(count)]


def backlog(chance, queue, now):
    """Return stretches of jobs that fit a group, and others between them."""
    usual = [{}, {}, {"headers": {"traceparent": "1"}}, {"due": now - 500}, {"expires": now + 3_600_000}]
    fields = []
    for shared in {}, {"priority": 7}, {"keep": 600}:
        fields += [
            {"task": chance.choice("tu"), "enqueued": now - 600} | shared | chance.choice(usual) for _ in range(20)
        ]
        fields.append({"task": "t", "enqueued": now - 700, "attempt": 2, "error": "boom"})
    return [job(queue, b"%d" % number, id=f"{queue}-{number}", **own) for number, own in enumerate(fields)]


@on("sqlite", "memory", "postgres")
def test_groups_have_the_same_deliveries_as_lists_and_store_the_same(world):
    broker, now = world.open(), now_ms()
    messages, stored = [], []
    for queue in ("grouped-a", "single-a"):
        chance, uses_groups = random.Random(1), queue == "grouped-a"
        consumer, got = claim(broker, backlog(chance, queue, now), uses_groups=uses_groups)
        ends = [random_done(chance, now) for _ in got]
        outcomes = as_done(got, ends)

        consumer.settle(outcomes)

        assert forms(got) == ({Group, list} if uses_groups else {list})
        assert forms(outcomes) == ({DoneGroup, list} if uses_groups else {list})
        messages.append([(replace(each.message, id="", queue=""), each.returns) for each in got])
        stored.append(read_stored(broker, [queue], list(zip(got, ends, strict=True))))
    assert messages[0] == messages[1]
    assert stored[0] == stored[1]
    assert stored[0][1]["a", "done"] == len(got)


@on("sqlite", "memory", "postgres")
@pytest.mark.parametrize("has_lost_one", [False, True])
def test_jobs_that_are_not_kept_travel_in_a_group_and_leave_only_their_count(world, has_lost_one):
    broker, fields = world.open(), {"task": "t", "enqueued": now_ms(), "headers": {TAGS: {"user": "1"}}}
    consumer, got = claim(broker, [job("a", keep=keep, **fields) for keep in [0] * 12 + [600] * 12])
    broker.cancel([got[1].message.id])
    outcomes = as_done(got, [Done(b"1", run=a_run("line"))] * len(got))
    if has_lost_one:
        consumer.settle([outcomes[3]])

    with pytest.raises(ReceiptLost) if has_lost_one else nullcontext():
        if consumer.exchange(outcomes, 1) is None:
            consumer.settle(outcomes)

    assert forms(outcomes) == {DoneGroup}
    assert [broker.ledger.job(each.message.id) is None for each in got] == [True] * 12 + [False] * 12
    assert sum(minute.done for minute in broker.ledger.minutes(0)) == 24
    with broker._engine.snapshot() as connection:
        tables = "dibs_jobs", "dibs_tags", "dibs_notes", "dibs_cancels"
        assert [connection.execute(f"SELECT count(*) FROM {each}").fetchone()[0] for each in tables] == [
            12,
            12,
            12,
            0,
        ]


@on("sqlite")
@pytest.mark.parametrize("uses_groups", [False, True])
def test_an_exchange_takes_groups_and_returns_them_only_on_request(world, uses_groups):
    broker = world.open()
    consumer, got = claim(broker, calls("a"), uses_groups=uses_groups)
    broker.send(sent := calls("a"))

    following = consumer.exchange(as_done(got, [Done(b"1", run=a_run())] * len(got)), len(sent))

    assert forms(following) == {Group if uses_groups else list}
    assert [each.message for each in following] == sent
    assert {status(broker, each.message.id) for each in got} == {"done"}


@on("sqlite", "memory", "postgres")
def test_the_end_of_a_group_wakes_the_waiters_of_its_jobs(world, monkeypatch):
    checks, check = [], postgres_results._Listener._check
    monkeypatch.setattr(postgres_results._Listener, "_check", lambda listener: checks.append(check(listener)))
    monkeypatch.setattr(postgres_results, "_SHORTEST", 3600.0)
    monkeypatch.setattr(postgres_results, "_LONGEST", 3600.0)
    monkeypatch.setattr(sqlite_results, "_POLL_EVERY", 3600.0)
    consumer, got = claim(world.open(), calls("a"))
    future = world.open().ledger.watch(got[5].message.id, is_ours=True)
    until(lambda: checks or world.name != "postgres")

    consumer.settle(as_done(got, [Done(b"%d" % place, run=a_run()) for place in range(len(got))]))

    assert forms(got) == {Group}
    assert future.result(TIMEOUT).result == b"5"


@on("sqlite", "memory", "postgres")
def test_a_lost_receipt_in_a_group_is_named_and_the_others_are_stored(world):
    broker = world.open()
    consumer, got = claim(broker, calls("a"))
    consumer.settle([(got[3], Dead("failed", "boom"))])

    with pytest.raises(ReceiptLost) as caught:
        consumer.settle(as_done(got, [Done(b"1", run=a_run(f"line {place}")) for place in range(len(got))]))

    assert forms(got) == {Group}
    assert list(caught.value.deliveries) == [got[3]]
    infos = [broker.ledger.job(each.message.id) for each in got]
    assert [(each.status, list(each.log)) for each in infos] == [
        ("dead", []) if place == 3 else ("done", [f"line {place}"]) for place in range(len(got))
    ]
    assert sum(minute.done for minute in broker.ledger.minutes(0)) == len(got) - 1


@on("sqlite", "memory", "postgres")
def test_a_cancel_request_names_its_job_in_a_group_and_ends_with_it(world):
    broker = world.open()
    consumer, got = claim(broker, calls("a"))

    def requested():
        consumer.receive(0)
        return list(consumer.cancelled())

    broker.cancel([got[3].message.id])
    until(lambda: requested() == [got[3]])
    consumer.settle(as_done(got, [Done(b"1", run=a_run())] * len(got)))

    assert forms(got) == {Group}
    assert {status(broker, each.message.id) for each in got} == {"done"}
    assert requested() == []
    with broker._engine.snapshot() as connection:
        assert cancel_requests.requested(connection) == set()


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
    consumer.use_groups()
    broker.send(sent := [job("a", **fields) for _ in range(claimed_rows.FEW_JOBS + 3)])

    first = consumer.receive(1000)

    assert len(first) == claimed_rows.FEW_JOBS
    assert consumer.timeout() == 0
    assert [each.message.id for each in [*first, *consumer.receive(1000)]] == [each.id for each in sent]


@on("sqlite", "postgres")
def test_a_caller_without_groups_gets_all_large_jobs_that_it_asks_for(world):
    broker = world.open()
    consumer = broker.consume(["a"], limit=1000)
    broker.send(sent := [job("a", LARGE) for _ in range(claimed_rows.FEW_JOBS + 3)])

    assert [each.message.id for each in consumer.receive(len(sent) - 1)] == [each.id for each in sent[:-1]]


@on("sqlite", "postgres")
@pytest.mark.parametrize("limit", [10, 1000])
@pytest.mark.parametrize("fields", [{}, {"is_private": True}, {"headers": {KEYS: {"limit": "many", "running": 9}}}])
def test_a_claim_ends_with_the_job_that_exceeds_the_bound(world, fields, limit):
    broker, large = world.open(), b"x" * (claimed_rows.MOST_BYTES // 2 + 1)
    consumer = broker.consume(["a"], limit=1000)
    consumer.use_groups()
    broker.send(sent := [job("a", body, **fields) for body in (b"", b"1", large, large, b"2", large)])

    first = consumer.receive(limit)

    assert [each.message.body for each in first] == [each.body for each in sent[:4]]
    assert [each.message.id for each in receive(consumer, 2)] == [each.id for each in sent[4:]]


@on("sqlite", "postgres")
def test_a_caller_without_groups_gets_few_large_jobs_at_once(world):
    broker = world.open()
    broker.send([job("a", b"x" * claimed_rows.MOST_BYTES) for _ in range(4)])

    assert len(broker.consume(["a"], limit=10).receive(4)) == 4


@on("sqlite")
def test_an_exchange_is_cut_too(world):
    broker = world.open()
    consumer = broker.consume(["a"], limit=1000)
    broker.send([job("a")])
    (held,) = receive(consumer, 1)
    broker.send([job("a", LARGE) for _ in range(claimed_rows.FEW_JOBS + 3)])

    assert len(consumer.exchange([(held, Done())], 1000)) == claimed_rows.FEW_JOBS
    assert consumer.timeout() == 0
    assert len(consumer.receive(1000)) == 3


@on("sqlite")
def test_the_claims_from_several_queues_share_the_bound(world):
    broker, queues = world.open(), ["a", "b", "c"]
    consumer = broker.consume(queues, limit=1000)
    consumer.use_groups()
    broker.send([job(queue, LARGE) for queue in queues for _ in range(claimed_rows.FEW_JOBS // 2)])

    assert len(consumer.receive(1000)) == claimed_rows.FEW_JOBS
    assert consumer.timeout() == 0


@on("sqlite", "postgres")
def test_a_cut_claim_keeps_the_strict_order_of_queues(world):
    broker = world.open()
    consumer = broker.consume(["a", "b"], limit=1000)
    consumer.use_strict_order()
    consumer.use_groups()
    broker.send([job("b"), *(job("a", LARGE) for _ in range(claimed_rows.FEW_JOBS + 1))])

    got = receive(consumer, claimed_rows.FEW_JOBS + 2)

    assert got[-1].message.queue == "b"
