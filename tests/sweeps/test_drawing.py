"""The sweeps try their sample at any speed, and further cases only while their time lasts."""

from types import SimpleNamespace

import pytest

from tests.sweeps import drawing
from tests.sweeps.drawing import Draw


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=100, monotonic=lambda: clock.now)
    monkeypatch.setattr(drawing, "time", clock)
    return clock


def tried(draw, cases, clock):
    """Return the drawn cases, each of which takes a second."""
    found = []
    for case in draw.cases("lines", cases, 3):
        found.append(case)
        clock.now += 1
    return found


@pytest.mark.parametrize(("end", "count"), [(0, 3), (101, 3), (120, 20), (999, 50)])
def test_as_many_cases_are_drawn_as_fit_and_at_least_the_sample(clock, capsys, end, count):
    found = tried(Draw(7, end), range(50), clock)

    assert len(found) == len(set(found)) == count
    assert capsys.readouterr().err == f"lines: drew {count} of 50 with seed 7\n"


def test_a_seed_repeats_its_cases_although_another_case_is_missing(clock):
    first = tried(Draw(7), range(50), clock)
    missing = min(set(range(50)) - set(first))

    assert tried(Draw.parse(*Draw(7).arguments), set(range(50)) - {missing}, clock) == first
    assert tried(Draw(8), range(50), clock) != first


def test_the_time_that_a_short_sweep_leaves_goes_to_the_others(clock):
    counts = [len(tried(part, range(size), clock)) for size, part in Draw(7, 160).split([4, 100, 100])]

    assert counts == [4, 28, 28]
