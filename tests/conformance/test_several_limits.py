"""Several limits on a task, on every broker. A rate's interval is an hour, so no test needs a clock."""

from contextlib import closing

import pytest

from dibs import Limit, Released, Unique
from dibs.brokers.rates import as_unstarted
from dibs.model.keys import read_keys
from tests.conformance.deploying import Deployments
from tests.support.waiting import until

HOUR = 3600
EACH, ALL = Limit("each", running=1).by("key"), Limit("all", running=1)
HOURLY = Limit("hourly", rate=1, per=HOUR)
TOKENS = Limit("tokens", rate=1000, per=1000 * HOUR, burst=100)


@pytest.fixture
def shop(app):
    with closing(Deployments(app)) as made:
        yield made


def waits_for(shop, job):
    return [(each.name, each.label, each.reason, each.cost) for each in shop.app.broker.gate.blockers(job.id)]


def meet_both(shop, first, second):
    """Return a job that has waited for the first limit, and the job that now keeps it from the second."""
    shop.start(holder := shop.task("first", limit=first).enqueue(7))
    job = shop.task("joint", limit=(first, second)).enqueue(7)
    assert shop.starts_nothing()
    shop.start(other := shop.task("second", limit=second).enqueue(7))
    shop.end(holder)
    assert shop.starts_nothing()
    return job, other


def test_a_job_starts_when_all_its_limits_have_room_and_holds_none_until_then(shop):
    job, holder = meet_both(shop, EACH, ALL)
    shop.start(passing := shop.app.tasks["first"].enqueue(7))
    shop.until(lambda: waits_for(shop, job) == [("each", "key=7", "full", None), ("all", "", "full", None)])

    shop.end(passing)
    shop.end(holder)

    shop.start(job)
    later = [shop.app.tasks[name].enqueue(7) for name in ("first", "second")]
    shop.has("all", running=1, waiting=1)
    assert shop.starts_nothing()
    shop.end(job)
    shop.start(*later)


def test_a_waiting_job_pays_no_rate_and_a_start_pays_each(shop):
    call = shop.task("call", limit=(HOURLY.by("key"), TOKENS.cost("note")))
    shop.start(call.enqueue("a", 60))
    waiting = call.enqueue("a", 500)

    shop.start(call.enqueue("b", 60))

    call.enqueue("c", 1)
    shop.has("tokens", running=2, waiting=2)
    assert shop.starts_nothing()
    assert waits_for(shop, waiting) == [("hourly", 'key="a"', "rate", None), ("tokens", "", "rate", 500)]
    report = shop.app.broker.gate.report()
    assert report.blocked == {"default": 2}
    assert [(each.name, each.keys, each.has_costs) for each in report.limits] == [
        ("hourly", 3, False),
        ("tokens", 1, True),
    ]


def test_jobs_that_are_ready_together_keep_to_the_rate_of_their_second_limit(shop):
    call = shop.task("call", limit=(EACH, HOURLY))
    shop.app.enqueue_many(call.prepare(key) for key in range(3))

    until(lambda: shop.consumer.receive(3))

    shop.has("hourly", running=1, waiting=2)


def test_an_unused_start_is_refunded_to_each_rate(shop):
    job = shop.task("call", limit=(EACH, HOURLY, TOKENS.cost(900))).enqueue(7)

    shop.consumer.settle([(as_unstarted(shop.start(job)), Released())])

    assert shop.start(job)


def test_a_worker_that_leaves_frees_all_limits_of_its_job(shop):
    leaving, job = shop.consume(), shop.task("call", limit=(EACH, ALL)).enqueue(7)
    shop.start(job, on=leaving)

    shop.stop(leaving)

    assert shop.start(job)


def test_a_job_pauses_only_its_first_limit(shop):
    call = shop.task("call", limit=(EACH, ALL))
    shop.start(refused := call.enqueue("a"))

    shop.fail(refused, HOUR, pauses_limit=True)

    shop.until(lambda: shop.info("each").paused_keys)
    call.enqueue("a")
    assert shop.start(call.enqueue("b"))


def test_a_job_waits_for_the_pause_of_a_further_limit_until_it_is_resumed(shop):
    job, holder = meet_both(shop, ALL, EACH)
    shop.fail(holder, HOUR, pauses_limit=True)
    shop.until(lambda: waits_for(shop, job) == [("each", "key=7", "pause", None)])
    assert shop.starts_nothing()

    assert shop.app.broker.gate.resume("each", "key=7") == 1

    assert shop.start(job)


@pytest.mark.parametrize(("limit", "method"), [(ALL, "override"), (HOURLY, "override_rate")])
def test_a_further_limit_can_be_raised_by_hand(shop, limit, method):
    job, _ = meet_both(shop, EACH, limit)

    getattr(shop.app.broker.gate, method)(limit.name, 10**9)

    assert shop.start(job)


def test_a_job_starts_after_it_has_met_four_limits_in_turn(shop):
    limits = [Limit(letter * 75, running=1) for letter in "äöüß"]
    singles = [shop.task(f"single{number}", limit=limit) for number, limit in enumerate(limits)]
    shop.start(holder := singles[0].enqueue(7))
    job = shop.task("call", limit=limits).enqueue(7)

    for single in singles[1:]:
        shop.start(following := single.enqueue(7))
        shop.end(holder)
        holder = following
        assert shop.starts_nothing()
    shop.end(holder)

    assert shop.start(job)


def test_an_ordered_job_is_not_overtaken_while_it_waits_for_a_further_limit(shop):
    shop.start(holder := shop.task("single", limit=EACH).enqueue("a"))
    call = shop.task("call", limit=(Limit("books", ordered=True), EACH))
    jobs = [call.enqueue(key) for key in "aba"]
    shop.has("books", waiting=3)
    assert shop.starts_nothing()

    shop.end(holder)

    assert shop.run(3) == [job.id for job in jobs]


def test_a_debounced_job_gets_the_keys_of_its_last_call(shop):
    shop.start(shop.task("single", limit=EACH).enqueue("busy"))
    call = shop.task("call", limit=(ALL, EACH), unique=Unique(by=(), debounce=0.001))
    job = call.enqueue("busy")
    shop.has("all", waiting=1)
    assert shop.starts_nothing()

    call.enqueue("free")

    assert shop.start(job).message.json()["args"] == ["free"]


def test_a_large_batch_starts_within_its_limits(shop):
    call = shop.task("call", limit=(Limit("wide", running=9), EACH))

    jobs = shop.app.enqueue_many(call.prepare(7) for _ in range(1000))

    shop.start(jobs[0], call.enqueue(8))
    assert shop.starts_nothing()
    shop.end(jobs[0])
    shop.start(jobs[1])


@pytest.mark.parametrize(
    ("old", "new", "limits"),
    [
        (ALL, (ALL, EACH), [("all", "", 1), ("each", "key=8", 1)]),
        ((ALL, EACH), ALL, [("all", "", 1)]),
        ((ALL, EACH), EACH, [("each", "key=8", 1)]),
        ((ALL, EACH), (EACH, ALL), [("each", "key=8", 1), ("all", "", 1)]),
        ((ALL, TOKENS), (ALL, TOKENS.by("key").cost("note")), [("all", "", 1), ("tokens", "key=8", 300)]),
        ((ALL, EACH), None, None),
    ],
)
def test_waiting_jobs_follow_changed_limits(shop, old, new, limits):
    job = shop.produce(limit=old).enqueue(8, 300)
    shop.has("all", waiting=1)

    shop.deploy(limit=new).catch_up()

    keys = read_keys(shop.start(job).message.headers)
    assert (keys and [(each.limit, each.by_label, each.cost) for each in keys.limits]) == limits
