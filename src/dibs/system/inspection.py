"""Lets a parent ask a busy child where its threads stand.

`ask` runs the child's Python callback. On Linux and macOS it uses a signal, because a waiting thread would make every
fork of the child unsafe. So the callback runs only when the main thread runs Python code. `ask_for_dump` works even
while C code holds the interpreter lock. Windows has no dump: check `CAN_DUMP` first.
"""

import sys
from collections.abc import Callable

CAN_DUMP = sys.platform != "win32"

if sys.platform == "win32":
    from dibs.system.windows.signals import send, serve

    #: Names the event. It is the number of no signal.
    _ASKING = 100

    def listen(callback: Callable[[], None]) -> None:
        """Call `callback` on another thread after each `ask`."""
        serve(_ASKING, callback)

    def ask(pid: int) -> None:
        """Make a child call its callback, if it listens."""
        send(pid, _ASKING)

    def open_dump_pipe() -> tuple[int, int]:
        """Not available."""
        raise NotImplementedError

    def dump_to(descriptor: int) -> None:
        """Not available."""
        raise NotImplementedError

    def ask_for_dump(pid: int) -> None:
        """Not available."""
        raise NotImplementedError

else:
    import faulthandler
    import os
    import signal
    from _thread import start_new_thread  # bound before gevent can patch it
    from contextlib import suppress

    from dibs.system.forks import at_fork

    #: A Python process without a handler ignores both.
    _ASKING, _DUMPING = signal.SIGWINCH, signal.SIGXFSZ

    def listen(callback: Callable[[], None]) -> None:
        """Call `callback` on another thread after each `ask`. The interrupted code may hold a lock that it needs."""

        def on_signal(*_: object) -> None:
            with suppress(RuntimeError):  # no thread is available, and the interrupted code must not fail for it
                start_new_thread(callback, ())

        signal.signal(_ASKING, on_signal)
        at_fork(after_in_child=lambda: signal.signal(_ASKING, signal.SIG_DFL))

    def ask(pid: int) -> None:
        """Make a child call its callback, if it listens."""
        with suppress(ProcessLookupError):
            os.kill(pid, _ASKING)

    def open_dump_pipe() -> tuple[int, int]:
        """Return the ends of a pipe for reading and writing dumps. Neither blocks."""
        ends = os.pipe()
        for end in ends:
            os.set_blocking(end, False)
        return ends

    def dump_to(descriptor: int) -> None:
        """Write the stacks of all threads to this pipe after each `ask_for_dump`, in the format of `faulthandler`."""
        faulthandler.register(_DUMPING, descriptor)

        unclosed = [descriptor]  # empty in a grandchild, which may have reused the number

        def stop() -> None:
            if unclosed:
                faulthandler.unregister(_DUMPING)
                os.close(unclosed.pop())

        at_fork(after_in_child=stop)

    def ask_for_dump(pid: int) -> None:
        """Make a child write its dump, if it has called `dump_to`."""
        with suppress(ProcessLookupError):
            os.kill(pid, _DUMPING)
