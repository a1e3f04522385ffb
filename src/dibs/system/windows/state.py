"""The state that a job can change on Windows, which has neither interval timers nor signal masks."""

import os
import sys
from pathlib import Path
from typing import Any

assert sys.platform == "win32"

import _winapi  # noqa: E402

DIRECTORY_SETTERS = ("chdir",)
TIMER_SETTERS = MASK_SETTERS = ()
SPAWNERS = ((os, "system"), (_winapi, "CreateProcess"))


def rebind_spawners() -> None:
    """Do nothing: `subprocess` looks its function up at each call."""


def spawned_pid(result: Any) -> int:
    """Return the pid in the result of `CreateProcess`, which is two handles, the pid and a thread's id."""
    return int(result[2] if isinstance(result, tuple) else result)


class SavedDirectory:
    """The working directory, by its path. Windows refuses to rename it."""

    def __init__(self) -> None:
        self._path = Path.cwd()

    def is_current(self) -> bool:
        """Tell whether it is the working directory now."""
        return Path.cwd() == self._path

    def restore(self) -> bool:
        """Make it the working directory. Return False if that is impossible."""
        try:
            os.chdir(self._path)
        except OSError:
            return False
        return True


class _Absent:
    """State that this system does not have."""

    def restore(self) -> bool:
        """Return False: nothing has changed."""
        return False


SavedTimers = SavedMask = _Absent
