"""The cost, the storage, the timers and the repairs of rates, turns, debouncing and order on SQLite."""

import sqlite3
import time
from contextlib import closing
from types import SimpleNamespace

import pytest

from dibs import Dibs, Done, Limit, RetryIn, Unique
from dibs.brokers.sql.consumer import pruner
from dibs.brokers.sql.gate import choosing, ordering
from dibs.model import message
from dibs.model.keys import Terms
from tests.conformance.gated import Shop
from tests.support.waiting import receive, until

HOUR = 3600
HOURLY = Limit("hourly", rate=1, per=HOUR)
BOOKS = Limit("books", ordered=True)


@pytest.fixture
def shop(tmp_path):
    with closing(Dibs(f"sqlite:///{tmp_path}/dibs.db")) as app, closing(Shop(app)) as made:
        made.paced = made.task("paced", limit=HOURLY.by("key"))
        made.ordered = made.task("ordered", limit=BOOKS.by("key"))
        made.fair = made.task("fair", fair="key")
        yield made


@pytest.fixture
def sql(shop):
    with closing(sqlite3.connect(shop.app.broker.location, isolation_level=None, timeout=60)) as connection:
        yield lambda *statement: connection.execute(*statement).fetchall()


@pytest.fixture
def jump(monkeypatch):
    """Stop the clock, and return a function that moves it by so many seconds."""
    times = [time.time_ns()]
    monkeypatch.setattr(message, "clock", SimpleNamespace(time_ns=lambda: times[-1]))
    return lambda seconds: times.append(times[-1] + round(seconds * 1e9))


def take(shop, limit=10_000, on=None):
    """Receive until the consumer would wait."""
    consumer = on or shop.consumer
    got = consumer.receive(limit)
    while len(got) < limit and consumer.timeout() == 0:
        got += consumer.receive(limit - len(got))
    return got


def finish(shop, deliveries):
    shop.consumer.settle([(each, Done()) for each in deliveries])
    return [each.message.id for each in deliveries]


def instructions(shop, task, key):
    """Count SQLite's work for enqueuing, claiming and ending a job."""
    steps = []
    connections = shop.consumer._connection, shop.app.broker._engine._open().commits._connection
    for connection in connections:
        connection.set_progress_handler(lambda: steps.append(1), 10)
    job = task.enqueue(key)
    assert job.id in finish(shop, receive(shop.consumer, 2 if task is shop.fair else 1))
    for connection in connections:
        connection.set_progress_handler(None, 0)
    return len(steps)


@pytest.mark.parametrize("name", ["paced", "ordered"])
def test_keys_that_wait_for_a_time_or_a_predecessor_do_not_slow_other_keys(shop, name):
    def close_keys(keys):
        shop.app.enqueue_many(shop.ordered.using(delay=HOUR).prepare(key) for key in keys)
        shop.app.enqueue_many(task.prepare(key) for key in keys for task in (shop.ordered, shop.paced, shop.paced))
        assert len(finish(shop, take(shop))) == len(keys)

    close_keys(range(-3, 0))
    before = min(instructions(shop, getattr(shop, name), f"a{key}") for key in range(4))

    close_keys(range(300))

    assert min(instructions(shop, getattr(shop, name), f"b{key}") for key in range(4)) < 1.5 * before


def test_a_backlog_does_not_slow_the_turn_of_another_tenant(shop):
    shop.app.enqueue_many(shop.fair.prepare("large") for _ in range(20))
    before = min(instructions(shop, shop.fair, key) for key in range(4))

    shop.app.enqueue_many(shop.fair.prepare("large") for _ in range(1000))

    assert min(instructions(shop, shop.fair, key) for key in range(4)) < 1.5 * before


def test_limited_jobs_without_these_options_use_none_of_their_tables(shop):
    statements = []
    shop.consumer.receive(0)
    shop.consumer._connection.set_trace_callback(statements.append)

    for job in [shop.limited.enqueue(7) for _ in range(3)]:
        shop.start(job)
        assert shop.starts_nothing()
        shop.end(job)

    periodic = ("FROM dibs_flows", "FROM dibs_order WHERE job >")
    own = [each for each in statements if not any(part in each for part in (*periodic, "FROM dibs_limits"))]
    assert [each for each in own if any(f"dibs_{name}" in each for name in ("rates", "order", "turns"))] == []


def test_nothing_remains_of_idle_keys(shop, sql, jump, monkeypatch):
    monkeypatch.setattr(pruner, "_EVERY", 0)
    edit = shop.task("edit", unique=Unique(by="key", debounce=1), fair="key")
    tasks = shop.paced, shop.ordered, shop.fair, edit
    shop.app.enqueue_many(
        task.using(keep=0, tags={"n": 1}).prepare(key, "x" * 20_000) for key in (1, 1, 2) for task in tasks
    )
    jump(1)
    assert len(finish(shop, take(shop))) == 9
    assert shop.app.control.purge("default", "ready") == 2

    jump(HOUR)
    shop.consume().receive(0)

    for table in ("jobs", "waiting", "rates", "timers", "order", "tags", "bodies", "merges"):
        assert sql(f"SELECT * FROM dibs_{table}") == []
    assert len(sql("SELECT * FROM dibs_turns")) == 1


def test_an_idle_worker_waits_for_the_timer_without_writing(shop, jump):
    shop.app.enqueue_many(shop.paced.prepare(7) for _ in range(3))
    finish(shop, take(shop))
    jump(HOUR - 0.01)
    changes = shop.consumer._connection.total_changes

    until(lambda: take(shop) == [] and 0 < shop.consumer.timeout() <= 0.01)  # the upkeep follows the real clock

    assert shop.consumer._connection.total_changes == changes


@pytest.mark.parametrize("seconds", [-365 * 24 * HOUR, 365 * 24 * HOUR])
def test_a_clock_that_jumps_releases_one_job_and_the_rate_continues(shop, jump, seconds):
    shop.app.enqueue_many(shop.paced.prepare(7) for _ in range(5))
    counts = [len(take(shop))]

    for step in (seconds, HOUR - 1, 1):
        jump(step)
        counts.append(len(take(shop)))

    assert counts == [1, 1, 0, 1]


@pytest.mark.parametrize("change", ["set", "declare", "stop"])
def test_a_raised_rate_applies_to_a_key_that_waits(shop, jump, change):
    fast, slow = Terms(rate=1), Terms(rate=1, per=HOUR * 1000)
    shop.consume("other", hourly=fast)
    latest = shop.consume("other", hourly=slow)
    shop.app.enqueue_many(shop.paced.prepare(7) for _ in range(3))
    assert len(take(shop)) == 1
    jump(1)

    match change:
        case "set":
            shop.app.broker.gate.override_rate("hourly", HOUR)
        case "declare":
            shop.consume("other", hourly=fast)
        case _:
            shop.stop(latest)

    assert len(take(shop)) == 1


def test_more_open_keys_than_a_claim_compares_all_get_their_starts(shop, jump, monkeypatch):
    monkeypatch.setattr(choosing, "_WOKEN", 1)
    shop.app.enqueue_many(shop.paced.prepare(key) for key in range(8) for _ in range(3))
    finish(shop, take(shop))
    jump(HOUR)

    assert [len(finish(shop, take(shop, 1))) for _ in range(9)] == [1] * 8 + [0]


def test_a_job_that_waits_in_two_queues_gets_a_timer_in_both(shop, jump):
    task = shop.task("twice", unique="key", limit=HOURLY.by("note"))
    task.enqueue(1)
    job, _ = task.enqueue(2), task.using(queue="other").enqueue(2)
    assert len(take(shop)) == 1

    jump(HOUR)

    assert shop.start(job, on=shop.consume("other"))


def test_a_pause_is_reported_only_in_its_namespace_also_without_jobs(shop):
    shop.start(job := shop.limited.enqueue(7))
    shop.fail(job, HOUR, pauses_limit=True)
    job.cancel()

    with closing(Dibs(shop.app.url, namespace="another")) as app, closing(Shop(app)) as other:
        for each in (shop, other):
            each.consume(api=1)
        assert [each.info("api").paused_keys for each in (shop, other)] == [1, 0]


def test_a_purged_backlog_costs_its_tenant_no_turns(shop):
    shop.app.enqueue_many(shop.fair.prepare("a") for _ in range(50))
    shop.app.control.purge("default", "ready")
    shop.app.enqueue_many(shop.fair.prepare("b") for _ in range(10))

    job = shop.fair.enqueue("a")

    assert job.id in finish(shop, take(shop, 2))


def test_each_priority_has_its_own_turns(shop):
    shop.app.enqueue_many(shop.fair.prepare("a") for _ in range(20))
    shop.app.enqueue_many(shop.fair.using(priority=1).prepare("b") for _ in range(10))
    finish(shop, take(shop, 10))

    job = shop.fair.enqueue("c")

    assert job.id in finish(shop, take(shop, 2))


def test_a_turn_far_ahead_is_not_starved_by_jobs_without_fair(shop):
    *cancelled, job = shop.app.enqueue_many(shop.fair.prepare("a") for _ in range(20))
    for each in cancelled:
        each.cancel()

    shop.app.enqueue_many(shop.unique.prepare(key) for key in range(10))

    assert job.id in finish(shop, take(shop, 2))


def test_a_merged_call_does_not_cost_a_job_its_turn(shop):
    task = shop.task("merging", unique="note", fair="key")
    first, *_ = shop.app.enqueue_many(task.using(expires=HOUR).prepare("a", note) for note in range(3))

    task.using(expires=2 * HOUR).enqueue("a", 0)

    assert finish(shop, take(shop, 1)) == [first.id]


def test_queues_with_fair_jobs_alternate(shop):
    with closing(shop.app.broker.consume(["default", "other"], limit=1)) as consumer:
        shop.app.enqueue_many(shop.unique.using(queue="other").prepare(key) for key in range(5))
        shop.app.enqueue_many(shop.fair.prepare("a") for _ in range(5))

        assert [take(shop, 1, consumer)[0].message.queue for _ in range(4)] == ["other", "default"] * 2


def test_the_order_survives_the_reuse_of_a_seq(shop):
    earlier = [shop.plain.using(delay=HOUR, keep=0).enqueue(key) for key in range(3)]
    shop.start(first := shop.ordered.enqueue(7))
    for each in earlier:
        each.cancel()
    shop.fail(first, HOUR)

    shop.ordered.enqueue(7)

    assert take(shop) == []


def test_a_limit_that_becomes_ordered_orders_its_waiting_jobs(shop, sql):
    first, second = shop.limited.enqueue(7), shop.limited.using(priority=1).enqueue(7)
    third = shop.limited.using(priority=2).enqueue(7)
    shop.consumer.declare_limits({"api": Terms(running=1, is_ordered=True)})

    (delivery,) = take(shop)
    shop.consumer.settle([(delivery, RetryIn(0, delivery.message.after_failure("failed")))])

    assert [finish(shop, take(shop)) for _ in range(3)] == [[first.id], [second.id], [third.id]]
    assert sql("SELECT * FROM dibs_order") == []


def test_a_limit_that_is_no_longer_ordered_holds_no_job_back(shop, jump, monkeypatch):
    monkeypatch.setattr(ordering, "_CHECKED_AT_ONCE", 2)
    shop.app.enqueue_many(shop.ordered.using(delay=delay).prepare(key) for key in range(3) for delay in (HOUR, 0, 0))
    assert take(shop) == []

    shop.consumer.declare_limits({"books": 5})
    got = []
    for _ in range(2):
        jump(1)
        got += take(shop)

    assert len(got) == 6


@pytest.mark.parametrize("rate", [1, 10, 20, 50])
def test_a_rate_is_reached_and_never_exceeded_with_a_coarse_clock(shop, jump, rate):
    shop.app.enqueue_many(map(shop.task("call", limit=Limit("web", rate=rate)).prepare, range(4 * rate)))
    starts = []

    for _ in range(200):
        starts += [message.now_ms() for _ in finish(shop, take(shop))]
        jump(0.0156)

    assert (len(starts) - 1) * 1000 / (starts[-1] - starts[0]) >= 0.97 * rate
    assert min(later - first for first, later in zip(starts, starts[rate:], strict=False)) >= 1000
