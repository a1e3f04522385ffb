"""Signals as something that a selector can wait for."""

import os
import select
import signal

import pytest

from dibs.worker.supervisor import signals as module
from dibs.worker.supervisor.signals import Signals
from tests.worker.supervisor.stepping import Clock


@pytest.fixture
def clock(monkeypatch):
    monkeypatch.setattr(module, "time", made := Clock())
    return made


def is_readable(signals: Signals) -> bool:
    return bool(select.select([signals], [], [], 0)[0])


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_each_request_to_stop_counts_and_wakes(number: signal.Signals, clock) -> None:
    with Signals() as signals:
        for count in (1, 2):
            os.kill(os.getpid(), number)

            assert signals.stops == count
            assert is_readable(signals)
            signals.clear()
            assert not is_readable(signals)
            clock.sleep(1)


@pytest.mark.parametrize("first", [signal.SIGTERM, signal.SIGINT])
def test_a_sigterm_within_a_second_of_the_first_signal_is_the_same_request(clock, first):
    counts = []
    with Signals() as signals:
        signal.raise_signal(first)
        for _ in range(3):
            clock.sleep(0.4)
            signal.raise_signal(signal.SIGTERM)
            counts.append(signals.stops)

    assert counts == [1, 1, 2]


@pytest.mark.usefixtures("clock")
def test_a_quick_second_ctrl_c_counts():
    with Signals() as signals:
        signal.raise_signal(signal.SIGINT)
        signal.raise_signal(signal.SIGINT)

        assert signals.stops == 2


@pytest.mark.usefixtures("clock")
@pytest.mark.parametrize("earlier", [0, 1])
def test_an_abort_needs_no_pause(earlier):
    with Signals() as signals:
        for _ in range(earlier):
            signal.raise_signal(signal.SIGTERM)

        signals.abort("a test")

        assert signals.stops > 1


def test_a_terminal_that_is_closed_asks_to_stop_once(monkeypatch: pytest.MonkeyPatch, clock) -> None:
    # The tests themselves may have been started by nohup.
    monkeypatch.setattr(signal, "getsignal", lambda number: signal.SIG_DFL)
    with Signals() as signals:
        for _ in range(2):  # by the shell, and by the system when the shell has ended
            os.kill(os.getpid(), signal.SIGHUP)

        assert signals.stops == 1
        assert is_readable(signals)
        clock.sleep(1)
        os.kill(os.getpid(), signal.SIGTERM)
        assert signals.stops == 2


def test_a_hang_up_is_no_request_to_stop_where_it_is_ignored() -> None:
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)  # as nohup does
    try:
        with Signals() as signals:
            os.kill(os.getpid(), signal.SIGHUP)

            assert signals.stops == 0
        assert signal.getsignal(signal.SIGHUP) is signal.SIG_IGN
    finally:
        signal.signal(signal.SIGHUP, before)


def test_the_end_of_a_child_wakes_and_is_no_request_to_stop() -> None:
    with Signals() as signals:
        executor = os.fork()
        if executor == 0:
            os._exit(0)
        os.waitpid(executor, 0)

        assert select.select([signals], [], [], 10)[0]
        assert signals.stops == 0


def test_clearing_twice_harms_nobody() -> None:
    with Signals() as signals:
        signals.clear()
        signals.clear()

        assert not is_readable(signals)


def test_at_the_end_all_is_as_it_was() -> None:
    before = [signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGCHLD)]

    with Signals():
        pass

    after = [signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGCHLD)]
    assert after == before
    assert signal.set_wakeup_fd(-1) == -1


def test_executors_more_and_fewer_are_asked_for_in_order_and_once() -> None:
    with Signals() as signals:
        for number in (signal.SIGTTOU, signal.SIGTTIN, signal.SIGTTIN):
            os.kill(os.getpid(), number)

        assert is_readable(signals)
        assert signals.take_changes() == [-1, 1, 1]
        assert signals.take_changes() == []
        assert signals.stops == 0
