"""A long wait ends at its timeout, and Ctrl-C interrupts it."""

import ctypes
import runpy
import signal
import sys
import threading
from concurrent.futures import Future
from types import SimpleNamespace

import pytest

from dibs.client.guard import wait_until_done
from dibs.system.blocking import slices
from tests.support.waiting import until


@pytest.mark.parametrize("timeout", [0, 0.05, 3])
def test_the_slices_of_a_wait_add_up_to_its_timeout(monkeypatch, timeout):
    taken = []
    monkeypatch.setattr("dibs.system.blocking.time", SimpleNamespace(monotonic=lambda: sum(taken)))

    for seconds in slices(timeout):
        taken.append(seconds)  # noqa: PERF402 -- the clock reads the list meanwhile

    assert taken
    assert sum(taken) == pytest.approx(timeout)


if sys.platform == "win32":

    def test_ctrl_c_interrupts_the_wait_for_a_result():
        result = Future()
        rescue = threading.Timer(20, result.set_result, [None])
        rescue.start()

        with pytest.raises(KeyboardInterrupt):
            threading.Timer(0.2, signal.raise_signal, [signal.SIGINT]).start()
            wait_until_done(result, None)

        rescue.cancel()
        assert not result.done()

    def test_a_signal_is_delivered_on_a_python_that_hides_the_event_of_its_sleep(monkeypatch):
        from dibs.system.windows import signals

        monkeypatch.setattr(ctypes, "pythonapi", ctypes.PyDLL("kernel32"))
        handled = []
        former = signal.signal(signals.WAKING, lambda number, _: handled.append(number))
        try:
            runpy.run_path(signals.__file__)["deliver"](signals.WAKING)
            until(lambda: handled)
        finally:
            signal.signal(signals.WAKING, former)

        assert handled == [signals.WAKING]
