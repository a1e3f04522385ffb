"""Watches one run of a drain: interrupts it for `Sandbox.interrupts`, and explains an error about its event loop.

Such errors have no codes, so their words select the note. A note never changes the outcome of a job.
"""

import traceback
from collections.abc import Callable

from dibs.execution.caller_loop import CallerLoop
from dibs.execution.earlier_steps import StepHost
from dibs.execution.hooks import add_note
from dibs.execution.run import Unwatched
from dibs.system.forks import PID

#: The words of asyncio, of uvloop and of aiohttp.
_LOOP_WORDS = (
    "attached to a different loop",
    "bound to a different event loop",
    "belongs to a different loop",
    "Event loop is closed",
    "the handler is closed",
    "should be used inside a task",
)
_USE_ADRAIN = (
    "drain(), advance() and eager mode use a new event loop each time. To share connections with an async test, "
    "await adrain() or aadvance() instead."
)
_OPEN_ON_THIS_LOOP = (
    "The job used a connection of another event loop, such as that of an earlier test or of TestClient. Open it in "
    "an async fixture of this test, or in an on_start hook."
)


class DrainWatch(Unwatched):
    """See `Watch`. Only `adrain` has a `caller`."""

    def __init__(self, caller: CallerLoop | None, host: StepHost, *, interrupts: bool, has_ledger: bool) -> None:
        super().__init__(host)
        self.has_ledger = has_ledger
        self._pid = PID.get()
        self._caller = caller
        self.interrupts = interrupts

    def save(self, header: Callable[[], str] | None) -> bool:
        """Interrupt the job if a value has changed."""
        return self.interrupts and header is not None

    def why_cancelled(self, error: BaseException) -> BaseException | None:
        """Fail a job that has cancelled its own task. On the drain's own loop, Ctrl-C looks the same."""
        return None if self._caller is None or self._caller.is_cancelling else error

    def explain(self, error: BaseException) -> None:
        """Add the advice, also if a library has wrapped the loop's error in its own."""
        text = "".join(traceback.format_exception(error, limit=0))
        if any(words in text for words in _LOOP_WORDS):
            add_note(error, _OPEN_ON_THIS_LOOP if self._caller else _USE_ADRAIN)
