"""How a worker comes to its end."""

import math
from collections.abc import Iterator

import pytest

from dibs.worker.supervisor.shutdown import Shutdown
from dibs.worker.supervisor.signals import Signals


@pytest.fixture
def signals() -> Iterator[Signals]:
    with Signals() as made:
        yield made


def test_it_lasts_until_something_ends_it(signals: Signals) -> None:
    assert not Shutdown(signals, 25.0).must_exit(is_idle=True)


def test_a_signal_lets_running_jobs_finish(signals: Signals) -> None:
    ending = Shutdown(signals, 25.0)
    signals.stops = 1

    assert ending.begin_if_signalled()

    assert not ending.begin_if_signalled()
    assert not ending.must_exit(is_idle=False)
    assert ending.must_exit(is_idle=True)


def test_the_grace_has_an_end(signals: Signals) -> None:
    ending = Shutdown(signals, 0.0)
    signals.stops = 1

    ending.begin_if_signalled()

    assert ending.must_exit(is_idle=False)


def test_a_signal_that_comes_while_it_shuts_down_restarts_nothing(signals: Signals) -> None:
    ending = Shutdown(signals, 25.0)
    ending.begin(grace=None, is_to_restart=True)
    assert ending.is_to_restart

    signals.stops = 1

    assert not ending.is_to_restart


def test_outcomes_are_tried_to_record_until_the_grace_is_over_or_a_second_signal_comes(signals: Signals) -> None:
    ending = Shutdown(signals, 25.0)
    signals.stops = 1
    ending.begin_if_signalled()
    assert 24.0 < ending.timeout() <= 25.0

    signals.stops = 2

    assert ending.timeout() == 0.0


def test_the_last_outcomes_of_a_burst_have_the_grace_from_when_they_are_waited_for(signals: Signals) -> None:
    ending = Shutdown(signals, 25.0)
    ending.begin(grace=None)

    assert 24.0 < ending.timeout() <= 25.0

    signals.stops = 1  # which begins no second one
    assert ending.timeout() <= 25.0


def test_a_second_signal_waits_for_nothing(signals: Signals) -> None:
    ending = Shutdown(signals, math.inf)
    signals.stops = 1
    ending.begin_if_signalled()
    assert not ending.must_exit(is_idle=False)

    signals.stops = 2

    assert ending.must_exit(is_idle=False)


def test_a_signal_while_a_file_change_is_waited_out_gets_its_grace_and_restarts_nothing(signals: Signals) -> None:
    ending = Shutdown(signals, 25.0)
    ending.begin(grace=None, is_to_restart=True)

    signals.stops = 1

    assert ending.begin_if_signalled()
    assert not ending.is_to_restart
    assert not ending.must_exit(is_idle=False)


def test_a_second_signal_is_logged_once(signals, caplog):
    ending = Shutdown(signals, 25.0)
    signals.stops = 2
    ending.begin_if_signalled()

    assert (ending.must_exit(is_idle=False), ending.timeout()) == (True, 0)
    assert ["cause=a second signal" in line for line in caplog.messages] == [True]
