"""Traces a call without the finalizers of garbage that other calls have left."""

import gc
import sys
from contextlib import contextmanager


@contextmanager
def tracing(trace):
    """Trace this thread. The garbage collector is off, because it would run those finalizers at any line."""
    former, was_enabled = sys.gettrace(), gc.isenabled()
    gc.disable()
    sys.settrace(trace)
    try:
        yield
    finally:
        sys.settrace(former)
        if was_enabled:
            gc.enable()


def interrupt_every_line(call, handler):
    """Run `handler` before each line of the broker that `call` reaches, as a signal could."""
    seen = set()

    def trace(frame, event, _):
        if not frame.f_globals.get("__name__", "").startswith("dibs.brokers"):
            return None
        if event == "line" and (frame.f_code, frame.f_lineno) not in seen:
            seen.add((frame.f_code, frame.f_lineno))
            handler()
        return trace

    with tracing(trace):
        call()
