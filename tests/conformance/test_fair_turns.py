"""Fair turns between the values of `fair=`, on every broker."""

from contextlib import closing

import pytest

from dibs import Header, Limit, Released
from tests.conformance.gated import Shop


@pytest.fixture
def shop(app):
    with closing(Shop(app)) as made:
        yield made


def enqueue(task, tenants, **options):
    """Enqueue one job per letter."""
    return [task.using(**options).enqueue(tenant) for tenant in tenants]


def run(shop, count):
    """Run jobs one by one, and return their tenants."""
    shop.catch_up()
    tenants = ""
    for _ in range(count):
        message = shop.start_next()
        tenants += message.json()["args"][0]
        shop.end(message)
    return tenants


@pytest.mark.parametrize(
    "limit", [None, Limit("web", running=1), Limit("web", rate=200, per=1)], ids=["alone", "running", "rate"]
)
def test_tenants_take_turns_and_age_decides_within_a_turn(shop, limit):
    enqueue(shop.task("sync", fair="key", limit=limit), "aaaabbc")

    assert run(shop, 7) == "abcabaa"


def test_the_jobs_of_one_batch_take_turns(shop):
    sync = shop.task("sync", fair="key")

    shop.app.enqueue_many(map(sync.prepare, "aaabbb"))

    assert run(shop, 6) == "ababab"


def test_a_new_tenant_does_not_wait_for_a_backlog_and_has_saved_no_turns(shop):
    sync = shop.task("sync", fair="key")
    shop.app.enqueue_many(sync.prepare("a") for _ in range(100))
    assert run(shop, 5) == "aaaaa"

    enqueue(sync, "bbbb")

    assert run(shop, 8).lstrip("a").startswith("babab")


def test_a_new_tenant_does_not_wait_for_the_backlog_of_a_limit_that_other_jobs_have_overtaken(shop):
    sync = shop.task("sync", fair="key", limit=Limit("web", running=1))
    holder, *_ = enqueue(sync, "a" * 8)
    shop.start(holder)
    enqueue(shop.task("free", fair="key"), "x" * 8)
    assert run(shop, 8) == "x" * 8

    enqueue(sync, "bb")

    shop.end(holder)
    assert run(shop, 5).count("b") == 2


def test_a_single_tenant_may_use_all_slots(shop):
    jobs = enqueue(shop.task("sync", fair="key"), "a" * 12)

    assert shop.start(*jobs)


def test_priority_comes_before_turns(shop):
    sync = shop.task("sync", fair="key")

    enqueue(sync, "b")
    enqueue(sync, "aaa", priority=9)

    assert run(shop, 4) == "aaab"


def test_gated_jobs_without_fair_take_turns_as_one_tenant(shop):
    enqueue(shop.task("sync", fair="key"), "aaaa")

    enqueue(shop.limited, "xy")

    tenants = run(shop, 6)
    assert tenants.index("x") < tenants.index("y") < 5, tenants
    assert tenants.index("a") < tenants.index("y"), tenants


def test_a_tenant_whose_key_is_full_holds_up_no_other(shop):
    sync = shop.task("sync", fair="key", limit=Limit("web", running=1).by("key"))
    first, *_ = enqueue(sync, "aaa")
    shop.start(first)

    enqueue(sync, "bbb")

    assert run(shop, 3) == "bbb"


def test_a_delayed_job_takes_its_turn_when_it_is_due(shop):
    sync = shop.task("sync", fair="key")
    enqueue(sync, "bbb", delay=3600)

    enqueue(sync, "aaab")

    assert run(shop, 4) == "abaa"


def test_a_job_that_is_given_back_keeps_its_turn_and_a_retry_takes_a_new_one(shop):
    first, *_ = enqueue(shop.task("sync", fair="key"), "aabbb")
    shop.catch_up()
    shop.start(first)
    shop.end(first, Released())
    shop.until(lambda: shop.app.broker.queues(["default"])[0].ready == 5)
    shop.start(first)

    shop.fail(first, 0)

    messages = [shop.start_next() for _ in range(5)]
    assert [each.id for each in messages].index(first.id) >= 3


def test_a_header_can_name_the_tenant(shop):
    sync = shop.task("sync", fair=Header("tenant"))

    enqueue(sync, "abc", headers={"tenant": 1})
    enqueue(sync, "xy", headers={"tenant": 2})

    assert run(shop, 5) == "axbyc"


def test_members_of_a_flow_take_turns(shop):
    sync = shop.task("sync", fair="key")

    shop.plain.enqueue([sync.prepare(tenant).output for tenant in "aaab"])

    assert run(shop, 4) == "abaa"


@pytest.mark.parametrize(
    "terms", [{"running": 1}, {"ordered": True}, {"rate": 1000, "burst": 99}], ids=["full", "ordered", "paused"]
)
def test_blocked_tenants_save_up_no_turns(shop, terms):
    sync = shop.task("sync", fair="key", limit=Limit("web", **terms).by("key"))
    shop.start(*(holders := enqueue(sync, "ab")))
    if is_paused := "rate" in terms:
        for job in holders:
            shop.fail(job, 3600, pauses_limit=True)
        shop.has("web", delayed=2)
    shop.app.enqueue_many(sync.prepare(tenant, number) for number in range(12) for tenant in "ab")
    shop.app.enqueue_many(map(shop.task("free", fair="key").prepare, "x" * 12))
    assert run(shop, 6) == "x" * 6

    for job in () if is_paused else holders:
        shop.end(job)
    shop.app.broker.gate.resume("web")

    shop.has("web", waiting=24, delayed=2 * is_paused)
    started = []
    for _ in range(12):
        shop.end(message := shop.start_next())
        started.append(message.json()["args"])
    assert all(3 <= sum(args[0] == tenant for args in started) <= 5 for tenant in "abx"), started
    assert [args[1] for args in started if args[0] == "a"][:3] == [0, 1, 2]
