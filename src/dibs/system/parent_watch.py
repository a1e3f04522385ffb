"""Ties a worker to the program that runs it in the foreground: it stops gracefully when that program stops or dies.

`run_tethered` is the parent's side, and `follow_parent` is the worker's.
"""

import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from dibs.system.processes import is_running
from dibs.system.signals import HANG_UP, signal_self

_VARIABLE = "_DIBS_PARENT"
#: Seconds between two checks of the parent, and before a stop request. A terminal or systemd signals the worker too.
#: That signal must arrive first, or it would count as a second one and end the grace period.
_DELAY = 0.25


def run_tethered(
    command: Sequence[str], *, env: Mapping[str, str], **options: Any
) -> subprocess.CompletedProcess[str]:
    """Run a worker as `subprocess.run` does. SIGINT and SIGTERM stop it, and then take effect in this process."""
    received: list[int] = []
    with subprocess.Popen(command, env={**env, _VARIABLE: str(os.getpid())}, **options) as worker:

        def pass_on(number: int, _: object) -> None:
            received.append(number)
            request = _stop_request() if len(received) == 1 else number
            if sys.platform != "win32":  # there, only the console sends signals, and to both processes
                time.sleep(_DELAY)
                worker.send_signal(request)

        try:
            with _handling_stops(pass_on):
                output, errors = worker.communicate()
        finally:
            worker.kill()  # only if another signal's handler has raised
    if received:
        signal.raise_signal(received[0])
    return subprocess.CompletedProcess(command, worker.returncode, output, errors)


@contextmanager
def _handling_stops(handler: Callable[[int, object], None]) -> Iterator[None]:
    numbers = (signal.SIGINT, signal.SIGTERM) if threading.current_thread() is threading.main_thread() else ()
    handled = [number for number in numbers if signal.getsignal(number) not in (signal.SIG_IGN, None)]
    former = {number: signal.signal(number, handler) for number in handled}
    try:
        yield
    finally:
        for number, each in former.items():
            signal.signal(number, each)


def follow_parent() -> None:
    """If `run_tethered` has started this process, ask it to stop when the parent has died."""

    def watch(pid: int) -> None:
        while is_running(pid):
            time.sleep(_DELAY)
        time.sleep(_DELAY)
        signal_self(_stop_request())

    if pid := os.environ.pop(_VARIABLE, ""):
        threading.Thread(target=watch, args=(int(pid),), name="dibs-parent-watcher", daemon=True).start()


def _stop_request() -> int:
    """Return the signal that leaves a begun shutdown its grace period, unless `nohup` has disabled it."""
    return signal.SIGTERM if signal.getsignal(HANG_UP) is signal.SIG_IGN else HANG_UP
