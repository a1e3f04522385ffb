"""The state that the dashboard keeps between requests, without a broker. See also `test_source.py`."""

import itertools
from types import SimpleNamespace

import pytest

from dibs import BrokerBusy, BrokerUnavailable
from dibs.brokers.contract import QueueInfo
from dibs.dashboard import caches
from dibs.dashboard.caches import CountCache, DepthSamples, FirstRead, TaskNames
from dibs.ledger.statistics import MINUTE, Minute


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=0.0)
    monkeypatch.setattr(caches, "time", SimpleNamespace(monotonic=lambda: clock.now))
    return clock


def queue(ready, delayed=None):
    return QueueInfo(name="a", ready=ready, running=None, delayed=delayed, dead=0, consumers=0)


@pytest.mark.parametrize(("takes", "later"), [(0.0, 0.6), (1.0, 16.0)], ids=["quick", "slow but long ago"])
def test_a_count_is_reused_and_then_repeated_by_its_caller(clock, takes, later):
    numbers = itertools.count(1)

    def count():
        clock.now += takes
        return next(numbers)

    counts = CountCache(count, str)

    assert (counts.get(), counts.get()) == (1, 1)
    clock.now += later
    assert counts.get() == 2


def test_a_caller_that_finds_a_count_running_is_told_its_whole_duration(clock, monkeypatch):
    monkeypatch.setattr(caches, "_TIMEOUT", 0)

    def count():
        clock.now += 20
        return counts.get()

    counts = CountCache(count, "{:g} seconds".format)
    clock.now = 100

    with pytest.raises(BrokerBusy, match=r"^20 seconds"):
        counts.get()


def test_the_last_depth_of_each_minute_joins_the_recorded_minutes():
    samples = DepthSamples()
    for at, info in ((0, queue(9)), (5 * MINUTE, queue(1)), (5 * MINUTE + 1, queue(2, 3)), (6 * MINUTE, queue(7))):
        samples.add(at, [info])

    minutes = samples.merge_into([Minute(start=6 * MINUTE, queue="a", done=4)], 5 * MINUTE)

    assert [(minute.depth, minute.done) for minute in minutes] == [(2, 0), (7, 4)]


def test_the_first_read_is_repeated_only_after_a_failure():
    first, running = FirstRead(), []

    def refresh():
        running.append(first.is_running)
        if len(running) == 1:
            raise BrokerUnavailable("gone")

    ledger = SimpleNamespace(refresh=refresh)
    with pytest.raises(BrokerUnavailable):
        first.complete(ledger)
    first.complete(ledger)
    first.complete(ledger)

    assert running == [True, True]
    assert not first.is_running


@pytest.mark.parametrize(("takes", "is_reused"), [(0.001, False), (0.1, True)])
def test_only_a_slow_list_of_tasks_is_reused(clock, takes, is_reused):
    def read():
        clock.now += takes
        return frozenset({"t"})

    tasks = TaskNames()
    tasks.refresh(read)

    assert (tasks.names, tasks.is_expired) == ({"t"}, not is_reused)
    clock.now += 31
    assert tasks.is_expired
