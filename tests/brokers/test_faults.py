"""When an error has lasted, and which errors call for a restart."""

from types import SimpleNamespace

import pytest

from dibs.brokers import faults as module
from dibs.brokers.faults import LASTS_AFTER, OVER_AFTER, Faults, OutOfSpace
from dibs.errors import AccessRefused, BrokerBusy, BrokerUnavailable, StoreUnusable


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=0.0)
    monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: clock.now))
    return clock


@pytest.mark.parametrize(
    ("kind", "calls_for_restart"),
    [
        (BrokerUnavailable, False),
        (BrokerBusy, False),
        (OutOfSpace, False),
        (AccessRefused, True),
        (StoreUnusable, True),
    ],
)
def test_an_error_lasts_until_its_step_succeeds(clock, kind, calls_for_restart):
    faults, error = Faults(), kind("no")

    faults.fail("step", error)
    at_first = faults.lasting()
    clock.now += LASTS_AFTER
    faults.succeed("another step")
    later = faults.lasting()
    faults.succeed("step")
    clock.now += OVER_AFTER

    assert (at_first, later, faults.lasting()) == (None, ("no", calls_for_restart), None)
    assert not faults.has_any


@pytest.mark.parametrize(("gap", "has_lasted"), [(OVER_AFTER / 2, True), (OVER_AFTER, False)])
def test_a_brief_success_does_not_hide_an_error_that_repeats(clock, gap, has_lasted):
    faults = Faults()

    for _ in range(20):
        clock.now += gap
        faults.fail("step", StoreUnusable("no"))
        faults.succeed("step")

    assert (faults.lasting() is not None) == has_lasted


def test_one_refused_login_after_a_long_outage_calls_for_no_restart(clock):
    faults = Faults()
    faults.fail("step", BrokerUnavailable("down"))
    clock.now += 10 * LASTS_AFTER

    faults.fail("step", AccessRefused("starting"))

    assert not faults.lasting().calls_for_restart
