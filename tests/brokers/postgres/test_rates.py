"""Rates, pauses and turns while several transactions run at once. The conformance suite holds their rules."""

from dibs import Limit
from dibs.brokers.postgres.tables.rate_table import PostgresRateTable
from dibs.brokers.sql.consumer import pruner
from tests.brokers.postgres.gate_races import HOUR, ids, open_shop_fixture, race_fixture  # noqa: F401

HOURLY = Limit("web", rate=1, per=HOUR)


def test_a_claim_reads_the_rate_state_again_after_its_choice(open_shop, race):
    shop = open_shop()
    call, other = shop.task("call", limit=HOURLY), shop.consume("other")
    call.enqueue(1)
    early = call.using(queue="other").enqueue(2)

    with race.stopped(lambda: shop.consumer.receive(1), before="lock_keys") as claim:
        shop.start(early, on=other)
        shop.end(early)

    assert claim.result() == []
    assert shop.starts_nothing()


def test_a_start_does_not_overwrite_a_pause(open_shop, race):
    shop = open_shop()
    call, other = shop.task("call", limit=Limit("web", rate=10, per=HOUR, burst=10)), shop.consume("other")
    shop.start(refused := call.enqueue(1))
    second = call.using(queue="other").enqueue(2)

    with race.stopped(lambda: other.receive(1), before="store", of=PostgresRateTable) as claim:
        pausing = race.blocked(lambda: shop.fail(refused, HOUR, pauses_limit=True))
    pausing.result()

    assert ids(claim.result()) == [second.id]
    assert [each.reason for each in shop.app.broker.gate.blockers(call.enqueue(3).id)] == ["pause"]


def test_a_rate_that_is_raised_during_a_claim_applies_to_its_timers(open_shop, race):
    shop = open_shop()
    call = shop.task("call", limit=HOURLY)
    shop.start(call.enqueue(1))
    second = call.enqueue(2)

    with race.stopped(lambda: shop.consumer.receive(1), before="make_durable") as claim:
        shop.app.broker.gate.override_rate("web", 1_000_000_000)

    assert claim.result() == []
    assert shop.start(second)


def test_idle_keys_leave_no_rows(open_shop, postgres_world, monkeypatch):
    monkeypatch.setattr(pruner, "_EVERY", 0.01)
    shop = open_shop()
    call = shop.task("call", limit=Limit("web", rate=50).by("key"), fair="key")
    left = " UNION ALL ".join(f"SELECT 1 FROM dibs.dibs_{table}" for table in ("rates", "timers", "waiting"))

    shop.start(*shop.app.enqueue_many(call.prepare(key) for key in range(5) for _ in range(2)))

    shop.until(lambda: not shop.consumer.receive(1) and not postgres_world.sql(left))
    assert postgres_world.sql("SELECT count(*) FROM dibs.dibs_turns") == [(1,)]


def test_a_frozen_claim_stops_no_other_tenant(open_shop, race):
    shop = open_shop()
    sync, other = shop.task("sync", fair="key"), shop.consume()
    frozen = sync.enqueue("a")

    with race.stopped(lambda: other.receive(1), before="make_durable") as claim:
        assert shop.start(sync.enqueue("a"), sync.enqueue("b"))

    assert ids(claim.result()) == [frozen.id]


def test_a_key_that_is_resumed_during_a_claim_gets_no_timer_for_its_pause(open_shop, race):
    shop = open_shop()
    shop.start(refused := shop.limited.enqueue(1))
    shop.fail(refused, HOUR, pauses_limit=True)
    shop.has("api", delayed=1)
    job = shop.limited.enqueue(1)

    with race.stopped(lambda: shop.consumer.receive(1), before="hold_pauses", of=PostgresRateTable) as claim:
        assert shop.app.broker.gate.resume("api") == 1

    assert ids(claim.result()) == [job.id] or shop.start(job)
