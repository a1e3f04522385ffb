"""Backlogs that wait for several limits: the work per start, the order, and that no open limit goes unused."""

import random
from collections import Counter
from contextlib import closing

import pytest

from dibs import Limit
from dibs.brokers import rates
from dibs.brokers.sql.gate import joint_lines
from dibs.model.keys import read_keys
from tests.brokers.simulated_gates import LeaderGate, SqlGate

TOKENS = Limit("tokens", rate=180_000, per=60).cost("size")
REQUESTS = Limit("requests", rate=450, per=60)
TENANTS = Limit("tenants", running=2).by("tenant")
OFFBEAT = Limit("offbeat", rate=1, per=1.93).by("tenant")


@pytest.fixture(params=[SqlGate, LeaderGate])
def gate(request, monkeypatch):
    with closing(request.param(monkeypatch)) as made:
        yield made


def tenants_of(jobs):
    return [job.json()["args"][0] for job in jobs]


@pytest.mark.parametrize("fair", [None, "tenant"])
@pytest.mark.parametrize(
    ("limits", "tenants"),
    [
        ((OFFBEAT, REQUESTS), 20),
        ((OFFBEAT, REQUESTS), 500),
        ((TENANTS, Limit("all", running=5)), 20),
        ((TOKENS, REQUESTS, TENANTS), 4),
        ((TOKENS, REQUESTS, TENANTS), 500),
    ],
)
def test_a_backlog_does_not_move_between_its_limits_for_each_start(gate, limits, tenants, fair):
    task, rng = gate.task("call", *limits, fair=fair), random.Random(1)
    gate.enqueue([task.prepare(number * tenants // 2000, rng.choice([100, 700])) for number in range(2000)])
    gate.run(10, lambda _: rng.randint(200, 2000))
    gate.work = 0

    started = gate.run(20, lambda _: rng.randint(200, 2000))

    assert len(started) > 70
    assert gate.work / len(started) < 100


@pytest.mark.parametrize("gate", [SqlGate], indirect=True)
def test_a_backlog_moves_only_once_for_the_limits_that_all_its_jobs_share(gate):
    task = gate.task("call", TOKENS, REQUESTS, TENANTS)
    gate.enqueue([task.prepare(tenant, 100) for tenant in range(500)])

    gate.run(1)

    assert gate.work < 600


def block_tenants(gate, count):
    """Return a job that fills a common limit, and the ids of those that wait for it after meeting their own."""
    common = Limit("all", running=1)
    task = gate.task("call", Limit("slow", rate=1, per=30).by("tenant"), common)
    for tenant in range(count):
        gate.enqueue([task.prepare(tenant)])
        gate.finish(gate.start().id)
    gate.enqueue(waiting := [task.prepare(tenant) for _ in range(6) for tenant in range(count)])
    assert not gate.start()
    gate.enqueue([gate.task("holder", common).prepare()])
    holder = gate.start()
    assert not gate.run(31)
    return holder, [each.message.id for each in waiting]


def test_many_tenants_that_wait_for_one_full_limit_do_not_hide_another_rate(gate):
    block_tenants(gate, 100)
    other = gate.task("other", Limit("other", rate=1))

    gate.enqueue([other.prepare() for _ in range(30)])

    assert len(gate.run(20)) == 20


def test_such_tenants_start_in_their_order_and_a_start_does_not_read_them_all(gate):
    holder, waiting = block_tenants(gate, 200)
    gate.finish(holder.id)
    gate.work = 0

    started = gate.run(8)

    assert [job.id for job in started] == waiting[:80]
    assert gate.work / len(started) < 100


def test_a_tenant_continues_if_its_first_waiting_job_is_cancelled(gate):
    holder, waiting = block_tenants(gate, 20)

    for job_id in waiting[:20]:
        gate.cancel(job_id)
    gate.finish(holder.id)

    assert {job.id for job in gate.run(13)} == set(waiting[20:40])


@pytest.mark.parametrize("size", [1000, 100_000])
def test_the_backlog_of_one_tenant_does_not_delay_another(gate, size):
    task = gate.task("call", TOKENS, REQUESTS, TENANTS, fair="tenant")
    gate.enqueue([task.prepare("large", 100 + number % 2 * 600) for number in range(size)], batch=size)
    gate.run(5, lambda _: 700)
    gate.work = 0

    gate.enqueue([task.prepare("small", 100)])

    assert "small" in tenants_of(gate.run(1))[:2]
    assert gate.work < 200


def test_a_new_tenant_gets_its_turn_after_other_jobs_have_passed_a_backlog(gate):
    task, quick = gate.task("call", TOKENS, REQUESTS, fair="tenant"), gate.task("quick", fair="tenant")
    gate.enqueue([task.prepare("large", 100 + number % 2 * 600) for number in range(100)])
    gate.enqueue([quick.prepare("busy") for _ in range(100)])
    gate.run(2)

    gate.enqueue([task.prepare("small", 100 + number % 2 * 600) for number in range(20)])

    assert 8 <= tenants_of(gate.run(5))[:20].count("small") <= 12


def test_a_tenant_does_not_wait_behind_the_job_of_one_that_uses_its_turns_elsewhere(gate):
    one, other = Limit("one", running=1), Limit("other", rate=1)
    both, single = gate.task("both", other, one, fair="tenant"), gate.task("single", one, fair="tenant")
    gate.enqueue([both.prepare("first")])
    gate.finish(gate.start().id)
    gate.enqueue([single.prepare("holder")])
    holder = gate.start()
    gate.enqueue([single.prepare("a") for _ in range(100)] + [both.prepare(tenant) for tenant in "aaabbb"])
    assert not gate.run(2)

    gate.finish(holder.id)

    assert tenants_of(gate.run(20, lambda _: 1500)).count("b") == 3


@pytest.mark.parametrize("sizes", [(100,), (100, 1000), (50,) * 60 + (10_000,), (200, 2000, 10_000)], ids=len)
def test_the_tighter_of_two_rates_is_used_if_the_requests_have_a_burst(gate, sizes):
    task = gate.task("call", TOKENS, Limit("requests", rate=450, per=60, burst=25))
    gate.enqueue([task.prepare(0, sizes[number % len(sizes)]) for number in range(1500)])
    gate.run(30)

    started = gate.run(120)

    assert max(len(started) / 900, sum(job.json()["args"][1] for job in started) / 360_000) >= 0.95


@pytest.mark.parametrize("watched", [0, 100])
@pytest.mark.parametrize("seed", range(20))
def test_the_best_job_with_room_in_all_its_limits_starts_and_no_other(gate, monkeypatch, seed, watched):
    monkeypatch.setattr(joint_lines, "WATCHED", watched)
    rng, fair = random.Random(seed), "tenant" if seed % 3 == 2 else None
    limits = [
        Limit("all", running=3),
        Limit("tenants", running=1).by("tenant"),
        Limit("regions", rate=1, per=0.7, running=2).by("region"),
        Limit("tokens", rate=100).cost("size"),
        OFFBEAT,
    ]
    tasks = [gate.task(f"t{n}", *rng.sample(limits, size), fair=fair) for n, size in enumerate([1, 2, 2, 3, 4])]
    waiting, running, used, states = {}, {}, Counter(), {}

    def has_room(limit):
        opens_at = rates.opens_at(states.get(limit.limit_key), limit.own_terms, gate.now)
        return used[limit.limit_key] < limit.running and opens_at <= gate.now

    for _ in range(250):
        task = rng.choice(tasks).using(priority=rng.choice([4, 4, 9]))
        gate.enqueue([new := task.prepare(rng.randrange(3), rng.randint(1, 60), rng.randrange(2))])
        waiting[new.message.id] = new.message.priority, read_keys(new.message.headers)
        gate.now += rng.randrange(300)
        if watched and rng.random() < 0.1:
            gate.cancel(cancelled := rng.choice(list(waiting)))
            del waiting[cancelled]
        for job_id in [job_id for job_id in running if rng.random() < 0.4]:
            gate.finish(job_id)
            used.subtract(running.pop(job_id).limit_keys)
        while allowed := [job_id for job_id, (_, keys) in waiting.items() if all(map(has_room, keys.limits))]:
            job = gate.start()
            assert job.id in allowed
            assert fair or not watched or job.id == max(allowed, key=lambda job_id: waiting[job_id][0])
            _, running[job.id] = waiting.pop(job.id)
            for limit in running[job.id].limits:
                key = limit.limit_key
                used[key] += 1
                states[key] = rates.after_start(states.get(key), limit.own_terms, gate.now, limit.cost)
        assert gate.start() is None
