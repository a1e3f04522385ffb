"""A jump of this machine's clock starts no job early and expires none."""

import time
from contextlib import closing

import pytest

from dibs.brokers.postgres.clock import ServerClock
from dibs.model.message import now_ms
from dibs.outcome import Dead
from tests.brokers.postgres.consumers import HOUR, long_lease_fixture, no_upkeep_fixture, status  # noqa: F401
from tests.support.waiting import job, receive

pytestmark = pytest.mark.usefixtures("no_upkeep")

#: In ms. No test takes that long.
ROUGHLY = 600_000


@pytest.fixture
def jump(monkeypatch):
    def jump(seconds, real=time.time_ns):
        monkeypatch.setattr(time, "time_ns", lambda: real() + round(seconds * 10**9))
        monkeypatch.setattr(time, "time", lambda: time.time_ns() / 1e9)

    return jump


@pytest.mark.parametrize("seconds", [HOUR, -HOUR])
def test_the_servers_time_does_not_follow_a_jump(jump, seconds):
    clock, before = ServerClock(), now_ms()

    jump(seconds)

    assert clock.is_stale
    assert abs(clock.now() - before) < ROUGHLY


def test_after_a_sleep_the_next_reading_is_right(jump):
    clock = ServerClock()
    jump(HOUR)  # the monotonic clock stands still in a sleep

    clock.observe(now := now_ms(), asked=now / 1000, answered=now / 1000)

    assert (clock.skew, clock.is_stale) == (0, False)


def test_a_delayed_job_still_waits(postgres_world, jump):
    postgres_world.open().send([job("a", delay=HOUR / 2)])
    with closing(postgres_world.open().consume(["a"], limit=2)) as consumer:
        postgres_world.open().send([due := job("a")])

        jump(HOUR)

        assert [each.message.id for each in receive(consumer, 1, limit=2)] == [due.id]
        assert consumer.receive(1) == []


def test_a_job_that_is_claimed_after_a_jump_keeps_its_deadline(postgres_world, jump):
    postgres_world.open().send([job("a", expires=now_ms() + 1_800_000)])
    with closing(postgres_world.open().consume(["a"], limit=1)) as consumer:
        jump(HOUR)

        (delivery,) = receive(consumer, 1)

        assert delivery.message.expires > now_ms()


def test_a_job_that_was_claimed_before_it_is_judged_again(postgres_world, jump):
    postgres_world.open().send([job("a", expires=now_ms() + 1_800_000)])
    with closing(postgres_world.open().consume(["a"], limit=1)) as consumer:
        (first,) = receive(consumer, 1)
        jump(HOUR)

        consumer.settle([(first, Dead("expired", ""))])
        (second,) = receive(consumer, 1)

        assert first.message.expires < now_ms() < second.message.expires
        consumer.settle([(second, Dead("expired", ""))])
    assert status(postgres_world, second) == "dead"


def test_a_delay_counts_from_the_servers_time_at_once(postgres_world, jump):
    broker = postgres_world.open()
    broker.send([job("a")])
    jump(-HOUR)

    broker.send([job("a", delay=HOUR / 2)])

    ((ahead,),) = postgres_world.sql("SELECT max(due) - date_part('epoch', now()) * 1000 FROM dibs.dibs_jobs")
    assert abs(ahead - 1_800_000) < ROUGHLY
