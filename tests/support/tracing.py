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
