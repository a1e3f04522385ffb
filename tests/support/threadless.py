"""A machine that has no more threads to give."""

import threading
from contextlib import AbstractContextManager
from unittest.mock import patch


def no_threads() -> AbstractContextManager[object]:
    """Within this no thread can be started."""
    return patch.object(threading.Thread, "start", side_effect=RuntimeError("can't start new thread"))
