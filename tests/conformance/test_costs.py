"""The cost of a start, on every broker. One unit lasts an hour, so a burst is a budget and no test needs a clock."""

from contextlib import closing

import pytest

from dibs import Limit, Released, Unique
from dibs.brokers.rates import as_unstarted
from dibs.model.keys import Terms, read_keys
from dibs.model.message import now_ms
from tests.conformance.deploying import Deployments

HOUR = 3600
TOKENS = Limit("tokens", rate=1000, per=1000 * HOUR, burst=100)
BY_NOTE = TOKENS.cost("note")


@pytest.fixture
def shop(app):
    with closing(Deployments(app)) as made:
        yield made


def hours_until_the_next_start(shop):
    shop.until(lambda: any(key.next_start for key in shop.info("tokens").busiest))
    return round((shop.info("tokens").busiest[0].next_start - now_ms()) / 1000 / HOUR)


def test_a_job_starts_whatever_it_costs_and_the_next_one_waits_for_that_cost(shop):
    call = shop.task("call", limit=BY_NOTE)

    small, large, waiting = shop.app.enqueue_many(call.prepare(0, cost) for cost in (99, 500, 7))

    shop.start(small, large)
    assert shop.starts_nothing()
    assert hours_until_the_next_start(shop) == 500
    (blocker,) = shop.app.broker.gate.blockers(waiting.id)
    assert (blocker.reason, blocker.has_costs, blocker.cost) == ("rate", True, 7)
    assert shop.info("tokens").has_costs


def test_a_task_without_a_cost_waits_too_although_the_newest_worker_knows_no_cost(shop):
    shop.consumer.declare_limits({"tokens": BY_NOTE._terms})
    shop.consume("other", tokens=TOKENS._terms)
    shop.start(shop.task("call", limit=BY_NOTE).enqueue(0, 600))

    shop.task("free", limit=TOKENS).enqueue(0)

    shop.has("tokens", running=1, waiting=1)
    assert shop.starts_nothing()
    assert hours_until_the_next_start(shop) == 501


def test_a_worker_that_declares_a_cost_later_does_not_bring_back_its_older_numbers(shop):
    older = shop.consume("other", db=10)
    shop.consume("other", db=2)

    older.declare_limits({"db": 10, "tokens": BY_NOTE._terms})

    shop.until(lambda: shop.find("tokens"))
    assert shop.info("db").allowed == 2


def test_each_key_pays_for_itself(shop):
    call = shop.task("call", limit=BY_NOTE.by("key"))
    shop.start(call.enqueue("a", 100))

    call.enqueue("a", 1)

    shop.start(call.enqueue("b", 1000))
    assert shop.starts_nothing()


def test_a_retry_pays_again_and_an_unused_start_is_refunded(shop):
    job = shop.task("call", limit=BY_NOTE).enqueue(0, 60)
    shop.start(job)
    shop.fail(job, 0)

    shop.consumer.settle([(as_unstarted(shop.start(job)), Released())])

    shop.start(job)
    shop.fail(job, 0)
    shop.has("tokens", waiting=1)
    assert shop.starts_nothing()
    assert hours_until_the_next_start(shop) == 21


@pytest.mark.parametrize(("unique", "cost"), [("key", 200), (Unique(by="key", debounce=0.001), 300)])
def test_a_merged_call_changes_the_cost_only_with_the_arguments(shop, unique, cost):
    call = shop.task("call", limit=BY_NOTE, unique=unique)
    job = call.enqueue(0, 200)
    shop.has_merged(call.enqueue(0, 300), job)
    call.enqueue(1, 1)

    assert shop.start(job).message.json()["args"] == [0, cost]

    assert hours_until_the_next_start(shop) == cost - 99


def test_a_report_counts_only_the_jobs_within_the_burst_as_waiting_for_a_worker(shop):
    call = shop.task("call", limit=BY_NOTE)

    shop.app.enqueue_many(call.prepare(key, 40) for key in range(10))

    shop.until(lambda: shop.app.broker.gate.report().blocked == {"default": 7})


@pytest.mark.parametrize(
    ("old", "new", "cost"),
    [(TOKENS, BY_NOTE, 300), (BY_NOTE, TOKENS, 1), (BY_NOTE, TOKENS.cost("key"), 8), (BY_NOTE, TOKENS.cost(5), 5)],
)
def test_waiting_jobs_follow_a_changed_cost(shop, old, new, cost):
    job = shop.produce(limit=old).enqueue(8, 300)
    shop.has("tokens", waiting=1)

    shop.deploy(limit=new).catch_up()

    assert read_keys(shop.start(job).message.headers).cost == cost


def test_a_rate_that_is_raised_by_hand_shortens_the_wait_for_a_cost(shop):
    shop.consumer.declare_limits({"tokens": Terms(rate=1000, per=HOUR * 1000, max_cost=1000)})
    call = shop.task("call", limit=BY_NOTE)
    shop.start(call.enqueue(0, 1000))
    waiting = call.enqueue(0, 1000)
    assert shop.starts_nothing()

    shop.app.broker.gate.override_rate("tokens", 1e9)

    shop.start(waiting)
