"""Rates and pauses through the deaths of leaders and workers, around a simulated server."""

import itertools
import random
from contextlib import closing

import pytest
from msgspec.structs import replace

from dibs.brokers.gate import KeyChoice
from dibs.brokers.rabbitmq.gate.flows import state as flow_state
from dibs.brokers.rabbitmq.gate.leader import rate_state
from dibs.brokers.rabbitmq.gate.protocol import EndWaits, LoggedRates
from dibs.model.keys import MAX_RUNNING, Keys, RateOverride
from tests.brokers.rabbitmq.gate.flow_simulation import FlowServer
from tests.brokers.rabbitmq.gate.simulation import LIMITED, UNIQUE, Server

MINUTE, HOUR = 60_000, 3_600_000
SLOW = Keys(limit="api", running=MAX_RUNNING, rate=1, per=HOUR)
FAST = replace(SLOW, per=5000, burst=3)


@pytest.fixture
def server(monkeypatch):
    monkeypatch.setattr(flow_state, "SNAPSHOT_AFTER", 10)
    with closing(FlowServer()) as server:
        server.run()
        yield server


def enqueue(server, ids, keys):
    for job_id in ids:
        server.enqueue(job_id, keys)


def stored(server):
    return [each for each in (*server.log.held.values(), *server.log.ready) if isinstance(each, LoggedRates)]


@pytest.mark.parametrize("ticks", [0, 25], ids=["record", "snapshot"])
def test_a_slow_rate_continues_under_the_next_leaders(server, ticks):
    worker = server.worker(9)
    enqueue(server, "ab", SLOW)
    server.drain()

    for _ in range(2):
        server.wait(29 * MINUTE)
        server.run(ticks)
        server.replace_leader()
        server.run()

    assert server.starts == ["a"]
    server.wait(2 * MINUTE)
    assert worker.ids == ["b"]


@pytest.mark.parametrize("further", [SLOW, Keys(limit="api")], ids=["rate", "running"])
def test_a_further_limit_continues_under_the_next_leader(server, further):
    server.worker(9)
    enqueue(server, "ab", Keys(limit="wide", running=9, more=(further,)))
    server.run()

    server.replace_leader()

    server.run()
    server.wait(MINUTE)
    assert server.starts == ["a"]


@pytest.mark.parametrize("effects", range(4))
def test_a_slow_start_is_stored_before_its_order(server, effects):
    server.worker(9)
    server.run()
    enqueue(server, "ab", SLOW)

    server.step(crash_after=effects)

    server.drain()
    assert len(server.starts) <= 1
    server.wait(HOUR)
    assert server.starts


def test_fast_starts_are_not_stored_and_the_next_leader_takes_their_limit_for_used_up(server):
    worker = server.worker(9)
    enqueue(server, "abcde", FAST)
    server.run()
    assert (worker.ids, len(stored(server))) == (list("abc"), 1)

    server.replace_leader()
    server.enqueue("other key", replace(FAST, by="aa"))
    server.enqueue("other limit", replace(FAST, limit="unused"))
    server.run()

    assert worker.ids[3:] == ["other limit"]
    server.wait(5000)
    assert worker.ids[4:] == ["d", "other key"]


@pytest.mark.parametrize(("cost", "wait", "durable"), [(400, 40_000, 1), (40, 5000, 0)])
def test_the_next_leader_waits_for_a_cost_whether_or_not_its_start_was_stored(server, cost, wait, durable):
    worker = server.worker(9)
    enqueue(server, "ab", Keys(limit="api", running=MAX_RUNNING, rate=600, per=MINUTE, max_cost=600, cost=cost))
    server.run()
    assert sum(len(each.keys) for each in stored(server)) == durable

    server.replace_leader()
    server.run()

    server.wait(wait - 1000)
    assert worker.ids == ["a"]
    server.wait(1100)
    assert worker.ids == ["a", "b"]


def test_jobs_wait_until_a_new_leader_has_read_the_log(server):
    worker = server.worker(9)
    server.log.is_slow = True
    server.replace_leader()

    server.enqueue("limited")
    server.enqueue("unique", UNIQUE)
    server.run(3)

    assert worker.ids == []
    server.log.is_slow = False
    server.run()
    assert worker.ids == ["limited", "unique"]


def test_a_leader_without_the_log_keeps_rates_and_warns_once(caplog):
    with closing(Server()) as server:
        worker = server.worker(9)
        enqueue(server, "ab", FAST)
        enqueue(server, "xyz", replace(SLOW, limit="slow", burst=2))

        server.run()

        assert worker.ids == ["x", "y"]
        server.wait(5000)
        assert worker.ids == ["x", "y", "a"]
        assert caplog.text.count("will be forgotten") == 1


@pytest.mark.parametrize("effects", range(4))
@pytest.mark.parametrize("is_log_slow", [False, True])
def test_a_pause_survives_its_worker_and_the_leader_and_is_not_prolonged(server, effects, is_log_slow):
    refused = server.worker()
    enqueue(server, "ab", LIMITED)
    server.run()
    if is_log_slow:
        server.log.is_slow = True
        server.replace_leader()
        server.run()

    refused.pause(HOUR)
    refused.finish()
    refused.disconnect()
    server.step(crash_after=effects)
    server.run(9)
    server.now += 58 * MINUTE
    server.log.is_slow = False
    server.replace_leader()
    worker = server.worker()
    server.run(9)

    assert worker.ids == []
    assert server.ask("report").report.limits[0].paused_keys == 1
    server.wait(2 * MINUTE)
    assert worker.ids == ["b"]


@pytest.mark.parametrize("is_leader_replaced", [False, True])
def test_declined_jobs_give_their_starts_back(server, is_leader_replaced):
    busy = server.worker(9)
    server.run()
    busy.slots = 0
    enqueue(server, "abc", replace(SLOW, burst=2))
    server.run()
    assert [len(order.jobs) for order in busy.orders if order.jobs] == [2]

    if is_leader_replaced:
        server.replace_leader()
    worker = server.worker(9)
    server.run()

    assert worker.ids == ["a", "b"]


@pytest.mark.parametrize(
    ("steps", "opens"),
    [("a b -a", 1), ("a b c -a -b", 1), ("a b -a . c -b", 1.5), ("a . b -a", 1.5), ("a b . c -b -a", 1.5)],
)
def test_a_declined_job_gives_its_start_back_as_far_as_later_starts_allow(steps, opens):
    """A letter starts a job, a minus declines it, and a dot is half an hour."""
    book, terms, now = rate_state.RateLimiter("leader"), replace(SLOW.own_terms, burst=3), 0
    book.advance(now, is_log_read=True, is_log_expected=True)

    for step in steps.split():
        if step == ".":
            now += HOUR // 2
        elif step.startswith("-"):
            book.take_back([step[1]])
        else:
            book.start(step, SLOW, terms, now)

    assert book.find(SLOW, terms).idle_at == opens * HOUR


def test_a_raised_rate_applies_to_a_key_that_waits(server):
    worker = server.worker(9)
    enqueue(server, "abc", SLOW)
    server.run()
    server.wait(MINUTE)

    server.control.rates = {"api": RateOverride(60)}
    server.run()

    assert worker.ids == ["a", "b"]


def test_an_outdated_limit_opens_its_key_also_for_the_next_leader(server):
    worker = server.worker(9)
    server.enqueue("a", SLOW)
    server.run()

    worker.worker_state.drop_keys([SLOW.limit_key])
    server.drain()
    server.run(3)
    server.replace_leader()
    server.enqueue("b", SLOW)
    server.run()

    assert worker.ids == ["b"]


@pytest.mark.parametrize("jump", [-HOUR, 100 * HOUR])
def test_a_jump_of_the_clock_releases_one_burst(server, jump):
    server.now += HOUR
    worker = server.worker(9)
    enqueue(server, "abcdefgh", FAST)
    server.run()

    server.wait(jump)

    assert worker.ids == list("abcdef")


def test_idle_keys_leave_the_memory_and_the_log(server, monkeypatch):
    monkeypatch.setattr(rate_state, "_PAGE", 7)
    server.worker(99)
    for number in range(20):
        server.enqueue(f"slow{number}", replace(SLOW, by=f"{number:x}"))
        server.enqueue(f"fast{number}", replace(FAST, limit=f"fast{number}"))
    server.drain()
    assert len(server.leader.flows.limiter) == 40
    assert sum(len(each.keys) + len(each.fast) for each in stored(server)) == 40

    server.wait(HOUR)
    server.run(12)

    assert (len(server.leader.flows.limiter), stored(server)) == (0, [])


@pytest.mark.parametrize("interval", [1000, 6000], ids=["fast", "slow"])
def test_no_period_has_too_many_starts_whoever_dies(server, interval):
    dice, times = random.Random(interval), []
    enqueue(server, map(str, range(150)), replace(SLOW, per=interval, burst=2))
    workers = [server.worker(2), server.worker(2)]

    for _ in range(400):
        server.now += dice.randrange(interval // 2)
        match dice.randrange(8):
            case 0:
                server.step(crash_after=dice.randrange(4))
            case 1:
                workers.pop(0).disconnect()
                workers.append(server.worker(2))
            case 2:
                server.run(1)
            case _:
                dice.choice(workers).finish()
        for worker in workers:
            worker.read()
        server.run()
        times += [server.now] * (len(server.starts) - len(times))

    assert len(times) > 30
    for (first, began), (last, ended) in itertools.combinations(enumerate(times), 2):
        assert ended - began >= (last - first - 1) * interval - 50  # each step of a run takes 1 ms


@pytest.mark.parametrize("ticks", [0, 25], ids=["record", "snapshot"])
def test_a_resumed_key_stays_open_although_the_next_leader_reads_the_report_of_its_pause(server, ticks):
    worker = server.worker()
    server.enqueue("a", LIMITED)
    server.run()
    worker.pause(HOUR)
    worker.finish()
    server.send_question(EndWaits(KeyChoice("", LIMITED.limit, None)))
    server.run(ticks)
    assert server.answers.pop().resumed == 1

    server.replace_leader()

    server.enqueue("b", LIMITED)
    server.run()
    assert worker.ids == ["b"]


@pytest.mark.parametrize("rate", [1, 10, 20, 50])
def test_a_rate_is_reached_and_never_exceeded_with_a_coarse_clock(server, rate):
    server.worker(4 * rate)
    enqueue(server, map(str, range(4 * rate)), replace(SLOW, rate=rate, per=1000))
    began, starts = server.now, []

    for tick in range(200):
        server.now = now = began + int(tick * 15.6)
        server.run()
        starts += [now] * (len(server.starts) - len(starts))

    assert (len(starts) - 1) * 1000 / (starts[-1] - starts[0]) >= 0.97 * rate
    assert min(later - first for first, later in zip(starts, starts[rate:], strict=False)) >= 1000
