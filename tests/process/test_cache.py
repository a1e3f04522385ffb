"""A slow read is reused for a multiple of its time."""

from types import SimpleNamespace

import pytest

from dibs.process import cache
from dibs.process.cache import CachedByKey


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=0.0)
    monkeypatch.setattr(cache, "time", SimpleNamespace(monotonic=lambda: clock.now))
    return clock


def slow(clock, value):
    def read():
        clock.now += 0.1
        return value

    return read


def test_a_value_is_reused_until_it_expires_and_then_the_newest_read_counts(clock):
    values = CachedByKey(size=2)
    values.get("a", slow(clock, 1))

    assert values.get("a", slow(clock, 2)) == 1
    clock.now += 2.1
    assert values.get("a", slow(clock, 3)) == 3


def test_a_full_cache_starts_over_at_a_new_key(clock):
    values = CachedByKey(size=2)
    assert [values.get(key, slow(clock, key)) for key in "ab"] == ["a", "b"]
    assert values.get("a", slow(clock, "again")) == "a"

    values.get("c", slow(clock, "c"))

    assert values.get("a", slow(clock, "again")) == "again"


def test_a_forgotten_value_is_read_again(clock):
    values = CachedByKey(size=2)
    values.get("a", slow(clock, 1))

    values.forget()

    assert values.get("a", slow(clock, 2)) == 2
