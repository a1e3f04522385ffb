"""The rules for periods, histograms and releases, which need no broker."""

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dibs.ledger import periods
from dibs.ledger.periods import DAY, HOUR
from dibs.ledger.releases import changes
from dibs.ledger.statistics import MINUTE
from dibs.ledger.task_sums import TaskSums

NOW = 20_000 * DAY + 5 * HOUR + 7 * MINUTE + 123
AGES = st.one_of(st.integers(-HOUR, 3 * DAY), st.integers(0, 40 * DAY))


@given(AGES, AGES)
def test_a_window_is_covered_once_by_rows_that_are_kept(first, second):
    window = periods.window(NOW - max(first, second), NOW - min(first, second), NOW)
    step = window.step(NOW)

    for parts in (window.parts(), window.parts(step)):
        assert sum(part.end - part.start for part in parts) == window.end - window.start
        assert all(earlier.end == later.start for earlier, later in pairwise(parts))
        assert all((part.span, part.start) in periods.rows_of(part.start, NOW) for part in parts)
        assert all(part.end % part.span == 0 for part in parts)
    assert sum((part.end - part.start) // part.span for part in window.parts()) < 200
    assert len(window.starts(step)) <= 122


def test_a_range_is_rounded_to_minutes_for_two_days_then_to_hours_and_ends_after_thirty():
    day, minute = 20_000 * DAY, NOW - 123

    assert periods.window(NOW - 2 * DAY, None, NOW) == (minute - 2 * DAY, minute + MINUTE)
    assert periods.window(NOW - 4 * DAY, NOW - 3 * DAY, NOW) == (day - 4 * DAY + 5 * HOUR, day - 3 * DAY + 6 * HOUR)
    assert periods.window(0, None, NOW).start == day - 30 * DAY
    assert periods.window(NOW - 20 * DAY, None, NOW).before(NOW) is None
    assert periods.window(0, 1, NOW).parts() == []


@given(st.lists(st.integers(0, 10**7), min_size=1), st.sampled_from([50, 95]))
def test_merged_histograms_give_percentiles_within_seven_percent(durations, percent):
    halves = TaskSums(), TaskSums()
    for place, duration in enumerate(durations):
        halves[place % 2].count(duration)

    halves[1].add(halves[0])

    exact = sorted(durations)[-(-len(durations) * percent // 100) - 1]
    assert halves[1].percentile(percent) == pytest.approx(exact, rel=0.07)


def test_an_old_worker_that_restarts_during_a_deployment_is_not_a_rollback():
    starts = [(0, "1"), (60, "2"), (61, "1"), (62, "2"), (120, "1"), (121, "1")]

    found = changes((minute * MINUTE, name) for minute, name in starts)

    assert [(each.name, each.at // MINUTE, each.is_return) for each in found] == [
        ("1", 0, False),
        ("2", 60, False),
        ("1", 120, True),
    ]
