"""The time limits and the cancel requests of one executor's runs."""

import math
from types import SimpleNamespace

from dibs.worker.frames import CancelRuns, TimerStarted
from dibs.worker.supervisor.executors.deadlines import Cancels, TimeLimits


def limits_with(*deadlines):
    limits = TimeLimits()
    for number, deadline in enumerate(deadlines):
        limits.start(TimerStarted(number, 1.0, None, "failed"), deadline)
    return limits


def test_an_overdue_run_has_no_further_deadline():
    limits = limits_with(10.0, 20.0)

    limits.mark_overdue(0)

    assert limits.next_deadline(10.0) == 20.0
    assert limits.find_unreported(19.0) == set()
    assert limits.find_unreported(20.0) == {1}


def test_an_ended_run_leaves_nothing_behind():
    limits = limits_with(10.0)
    limits.mark_overdue(0)
    limits.keep_stack(0, [])

    limits.end(0)

    assert (limits.deadlines, limits.overdue, limits.stacks) == ({}, set(), {})
    assert limits.next_deadline(10.0) == math.inf


def test_the_signal_follows_the_sent_request_and_is_repeated_each_second():
    frames, signals = [], []
    link = SimpleNamespace(has_unsent=True, post=frames.append)
    cancels = Cancels(link, lambda: signals.append(now))
    cancels.request([7], 100.0)

    for now in (1.0, 2.0, 2.5, 3.0):
        cancels.wake(now)
        link.has_unsent = False

    assert frames == [CancelRuns([7])]
    assert signals == [2.0, 3.0]


def test_a_cancel_is_ignored_from_its_deadline_until_the_run_ends():
    cancels = Cancels(SimpleNamespace(post=lambda _: None), lambda: None)
    cancels.request([7], 5.0)

    assert [cancels.is_ignored(now) for now in (4.9, 5.0)] == [False, True]
    cancels.end(7)
    assert not cancels.is_ignored(5.0)
