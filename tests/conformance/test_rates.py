"""Rates and pauses of a limit, on every broker. Times are only asserted as lower bounds."""

from contextlib import closing

import pytest
from msgspec.structs import replace

from dibs import Dead, Limit, Released, Retry, RetryIn
from dibs.brokers.rates import as_unstarted
from dibs.model.message import now_ms
from tests.conformance.asking import drain_until
from tests.conformance.gated import Shop
from tests.support.waiting import until

HOUR = 3600
HOURLY = Limit("web", rate=1, per=HOUR)
#: In ms. The clocks of the test and of the broker are both rounded.
ROUNDING = 2


@pytest.fixture
def shop(app):
    with closing(Shop(app)) as made:
        yield made


def start_times(shop, count, since):
    """Run jobs on the consumers in turn. Return how many ms after `since` each one had started at the latest."""
    times = []
    for number in range(count):
        message = shop.start_next(shop.consumers[number % len(shop.consumers)])
        times.append(now_ms() - since + ROUNDING)
        shop.end(message)
    return times


def test_a_job_that_is_released_before_its_run_keeps_its_start(shop):
    call = shop.task("call", limit=HOURLY)
    first, _ = shop.app.enqueue_many(call.prepare(key) for key in range(2))
    prefetched = shop.start(first)
    assert shop.starts_nothing()

    shop.consumer.settle([(as_unstarted(prefetched), Released())])

    shop.start(first)
    shop.end(first, Released())  # an interrupted run has used its start
    shop.has("web", waiting=2)
    assert shop.starts_nothing()


@pytest.mark.parametrize("limit", [HOURLY, (Limit("pool", running=9), HOURLY)], ids=["one", "joint"])
def test_a_job_that_its_worker_cannot_call_uses_no_start(shop, limit):
    call = shop.task("call", limit=limit)
    *refused, unknown, crashing, _ = shop.app.enqueue_many(call.prepare(key) for key in range(6))

    def pass_on(job, **changes):
        message = shop.start(job).message
        shop.end(job, RetryIn(HOUR, replace(message, unknown_since=now_ms(), **changes)))

    for job, reason in zip(refused, ("bad-arguments", "unreadable", "unknown-task"), strict=True):
        shop.start(job)
        shop.end(job, Dead(reason, "no call"))
    pass_on(unknown)
    pass_on(crashing, is_suspect=True)  # it has run, although its outcome has no run

    shop.has("web", waiting=1, delayed=2)
    assert shop.starts_nothing()


def test_a_start_that_is_given_back_does_not_end_a_pause(shop):
    call = shop.task("call", limit=Limit("web", rate=2, per=HOUR, burst=2))
    shop.start(refused := call.enqueue(1))
    prefetched = shop.start(call.enqueue(2))
    shop.fail(refused, HOUR, pauses_limit=True)

    shop.consumer.settle([(as_unstarted(prefetched), Released())])

    shop.has("web", waiting=1, delayed=1)
    assert shop.starts_nothing()
    assert shop.app.control.resume_limit("web") == 1


def test_a_rate_holds_over_all_workers_and_a_waiting_job_takes_no_slot(shop):
    call = shop.task("call", limit=HOURLY.by("key"))
    first, *_ = shop.app.enqueue_many(call.prepare(7) for _ in range(40))
    shop.start(first)
    shop.end(first)
    other = shop.consume()

    shop.start(call.enqueue(8), shop.plain.enqueue(7), on=other)

    assert shop.starts_nothing(other)
    shop.has("web", running=1, waiting=39)


def test_a_job_that_waits_for_a_rate_is_ready_and_says_why(shop):
    call = shop.task("call", limit=HOURLY.by("key"))
    first, second = call.enqueue(7), call.enqueue(7)
    shop.start(first)
    gate = shop.app.broker.gate

    shop.end(first)

    shop.has("web", waiting=1)
    assert shop.starts_nothing()
    shop.until(lambda: [(each.name, each.label) for each in gate.blockers(second.id)] == [("web", "key=7")])
    shop.until(lambda: gate.report().blocked == {"default": 1})
    shop.until(lambda: shop.app.broker.queues(["default"])[0].ready == 1)
    assert (second.status(), second.info().attempt) == ("ready", 1)


def test_starts_are_spaced_evenly_without_another_event_to_wake_the_workers(shop):
    call = shop.task("call", limit=Limit("web", rate=5, per=0.2))
    shop.consume()
    before = now_ms()

    shop.app.enqueue_many(call.prepare(key) for key in range(5))

    times = start_times(shop, 5, before)
    assert all(time >= 40 * number for number, time in enumerate(times)), times


def test_a_burst_starts_at_once_and_no_job_more(shop):
    call = shop.task("call", limit=Limit("web", rate=5, per=5 * HOUR, burst=3))

    jobs = [call.enqueue(key) for key in range(5)]

    shop.start(*jobs[:3])
    assert shop.starts_nothing()


def test_a_rate_is_remembered_while_its_key_has_no_jobs(shop):
    call = shop.task("call", limit=HOURLY)
    shop.start(first := call.enqueue(1))
    shop.end(first)
    shop.has("web")

    shop.task("another", limit=HOURLY).enqueue(2)

    shop.has("web", waiting=1)
    assert shop.starts_nothing()


def test_idle_time_earns_no_more_than_the_burst(shop):
    call = shop.task("call", limit=Limit("web", rate=25, per=1, burst=2))
    call.enqueue(0)
    start_times(shop, 1, idle_since := now_ms())
    until(lambda: now_ms() > idle_since + 200)
    before = now_ms()

    shop.app.enqueue_many(call.prepare(key) for key in range(5))

    times = start_times(shop, 5, before)
    assert all(time >= 40 * (number - 1) for number, time in enumerate(times)), times


def test_a_retry_counts_as_a_start(shop):
    job = shop.task("call", limit=Limit("web", rate=2, per=2 * HOUR, burst=2)).enqueue(7)

    for attempt in (1, 2):
        assert shop.start(job).message.attempt == attempt
        shop.fail(job, 0)

    shop.has("web", waiting=1)
    assert shop.starts_nothing()


def test_a_job_that_waits_for_another_key_uses_none_of_the_rate(shop):
    call = shop.task("call", unique="key", limit=Limit("web", rate=3, per=3 * HOUR, burst=3, running=2))
    shop.start(first := call.enqueue(7))
    same_key, second, third = call.enqueue(7), call.enqueue(8), call.enqueue(9)
    shop.start(second)
    assert shop.starts_nothing()

    shop.end(first)
    shop.end(second)

    shop.has("web", waiting=2)
    shop.start(same_key)
    assert shop.starts_nothing()
    assert third.status() == "ready"


def test_priority_decides_which_job_gets_the_next_start(shop):
    call = shop.task("call", limit=Limit("web", rate=50, per=1))

    jobs = [call.using(priority=priority).enqueue(7) for priority in (4, 0, 9, 4)]

    shop.has("web", waiting=4)
    assert [shop.start_next().id for _ in jobs] == [jobs[index].id for index in (2, 0, 3, 1)]


def test_a_job_expires_while_it_waits_for_a_rate(shop):
    call = shop.task("call", limit=HOURLY)
    shop.start(call.enqueue(1))

    job = call.using(expires=0.05).enqueue(2)

    assert shop.start(job).message.expires <= now_ms()


@pytest.mark.parametrize("terms", [{"running": 4}, {"rate": 100, "per": 1}], ids=["running", "rate"])
def test_a_pause_closes_one_key_for_all_workers(shop, terms):
    call = shop.task("call", limit=Limit("web", **terms).by("key"))
    shop.start(refused := call.enqueue(7))

    shop.fail(refused, HOUR, pauses_limit=True)

    shop.has("web", delayed=1)
    waiting, other = call.enqueue(7), shop.consume()
    shop.until(lambda: shop.app.broker.gate.blockers(waiting.id))
    shop.start(call.enqueue(8), on=other)
    assert shop.starts_nothing(other)


def test_a_pause_ends_by_itself_and_costs_only_the_refused_job_an_attempt(shop):
    call = shop.task("call", limit=Limit("web", running=1, rate=25, per=1, burst=2))
    refused, *others = (call.enqueue(key) for key in range(4))
    shop.start(refused)
    before, attempts, times = now_ms(), {}, []

    shop.fail(refused, 0.2, pauses_limit=True)

    for _ in range(4):
        message = shop.start_next()
        times.append(now_ms() - before + ROUNDING)
        attempts[message.id] = message.attempt
        shop.end(message)
    assert attempts == {refused.id: 2} | {job.id: 1 for job in others}
    assert all(time >= 200 + 40 * max(0, number - 1) for number, time in enumerate(times)), times


def test_a_shorter_pause_does_not_end_a_longer_one(shop):
    call = shop.task("call", limit=Limit("web", running=2))
    long, short = call.enqueue(1), call.enqueue(2)
    shop.start(long, short)

    shop.fail(long, HOUR, pauses_limit=True)
    shop.fail(short, 0.001, pauses_limit=True)

    shop.has("web", waiting=1, delayed=1)
    assert shop.starts_nothing()


@pytest.mark.parametrize("world", ["memory", "sqlite"], indirect=True)
def test_each_key_gets_its_longest_pause_of_a_batch(shop):
    call = shop.task("call", limit=Limit("web", running=3).by("key"))
    pauses = [(7, 0.001), (7, HOUR), (7, 0.001), (8, 0.02)]
    outcomes = [(shop.start(call.enqueue(key)), Dead("failed", "HTTP 429", pause=pause)) for key, pause in pauses]

    shop.consumer.settle(outcomes)

    call.enqueue(7)
    shop.start(call.enqueue(8))
    assert shop.starts_nothing()


def test_the_last_attempt_pauses_its_key_too(shop):
    @shop.app.task(name="call", limit=Limit("web", running=1), retries=0)
    def call():
        raise Retry(delay=HOUR, pause_limit=True)

    drain_until(shop.app, "dead", call.enqueue())

    waiting = call.enqueue()
    shop.has("web", waiting=1)
    assert shop.starts_nothing()
    shop.until(lambda: shop.app.broker.gate.blockers(waiting.id))


def test_a_rate_applies_to_members_of_a_flow_once_their_inputs_have_ended(shop):
    call, source = shop.task("call", limit=HOURLY), shop.plain.prepare(1)
    shop.plain.enqueue([call.prepare(source.output).output for _ in range(2)])
    shop.start(source)

    shop.end(source)

    assert shop.start_next().task == "call"
    shop.has("web", running=1, waiting=1)
    assert shop.starts_nothing()


def pause(shop, call, *keys):
    """Pause these keys for an hour, each through a job that dies."""
    for key in keys:
        shop.start(job := call.enqueue(key))
        shop.end(job, Dead("failed", "HTTP 429", pause=HOUR))
    shop.until(lambda: [each.paused_keys for each in shop.find("web")] == [len(keys)])


def test_resume_ends_the_pause_of_one_key_or_of_all(shop):
    call, gate = shop.task("call", limit=Limit("web", running=1).by("key")), shop.app.broker.gate
    pause(shop, call, 7, 8, 9)
    first, *others = (call.enqueue(key) for key in (7, 8, 9))
    assert shop.starts_nothing()
    assert (gate.resume("we"), gate.resume("web", "key=6"), gate.resume("web", "key=[")) == (0, 0, 0)

    assert gate.resume("web", "key=7") == 1

    shop.start(first)
    assert (gate.resume("web"), gate.resume("web")) == (2, 0)
    shop.start(*others)


def test_a_key_without_jobs_is_resumed_while_no_worker_runs(shop):
    call = shop.task("call", limit=Limit("web", running=1).by("key", "note"))
    pause(shop, call, "ä, note=1", "b")
    shop.stop(shop.consumer)

    assert shop.app.broker.gate.resume("web", 'key="ä, note=1", note=null') == 1

    call.enqueue("b")
    shop.start(call.enqueue("ä, note=1"), on=shop.consume())


@pytest.mark.parametrize("is_private", [False, True], ids=["shortened", "private"])
def test_a_key_is_resumed_by_a_label_that_hides_its_value(shop, is_private):
    call = shop.task("call", limit=Limit("web", running=1).by("key"), private=is_private)
    pause(shop, call, "x" * 200)
    job = call.enqueue("x" * 200)
    shop.has("web", waiting=1)

    assert shop.app.broker.gate.resume("web", shop.info("web").busiest[0].label) == 1

    shop.start(job)


def test_a_resumed_key_still_waits_for_its_rate(shop):
    call, gate = shop.task("call", limit=HOURLY), shop.app.broker.gate
    pause(shop, call, 7)
    job = call.enqueue(7)

    assert gate.resume("web") == 1

    shop.until(lambda: [each.reason for each in gate.blockers(job.id)] == ["rate"])


def test_the_report_tells_whether_a_live_worker_declares_a_limit(shop):
    shop.limited.enqueue(7)
    declaring = shop.consume(api=1)
    shop.until(lambda: shop.info("api").is_declared)

    shop.stop(declaring)

    shop.until(lambda: not shop.info("api").is_declared)
