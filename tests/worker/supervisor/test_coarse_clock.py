"""Prefetching works with the clock of Windows, which ticks every 15.6 ms before Python 3.13."""

import pytest

from dibs.worker.supervisor.prefetch import AHEAD, PrefetchWindow

TICK = 1 / 64


def sizes(seconds):
    """Return the window's size after each of many jobs that take this long."""
    window, found = PrefetchWindow(1), []
    for number in range(1, 2000):
        window.advance(number * seconds // TICK * TICK)
        found.append(window.size)
    return found


@pytest.mark.parametrize("seconds", [0.0001, 0.001, 0.005])
def test_short_jobs_are_prefetched_but_not_far_ahead(seconds):
    found = sizes(seconds)

    assert min(found[100:]) > 1
    assert (max(found) - 1) * seconds <= 2 * AHEAD


@pytest.mark.parametrize("seconds", [0.025, 0.1])
def test_long_jobs_are_not_prefetched(seconds):
    assert set(sizes(seconds)) == {1}
