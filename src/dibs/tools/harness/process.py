"""A process that is started to be killed: a Python module that runs in its own session, with its output in a file."""

import os
import signal
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from dibs.system.children import ask_to_stop, start_detached


class Process:
    """`python -m …` with these arguments. The caller must end the process."""

    def __init__(self, *arguments: str, env: Mapping[str, str], output: Path) -> None:
        """Start the process.

        Args:
            arguments: the module and its arguments. Every user of the machine can read them, so pass a URL, which may
                contain a password, in `env`.
            env: variables that are added to this process's environment, or override it.
            output: the file for standard output and standard error.
        """
        self._output = output
        with output.open("wb") as file:
            # -P: a user's file with the name of a module must not shadow that module.
            command = [sys.executable, "-P", "-m", *arguments]
            self._process = start_detached(command, output=file, environment={**os.environ, **env})

    @property
    def pid(self) -> int:
        """The process id. It is not reused until the exit has been observed."""
        return self._process.pid

    @property
    def code(self) -> int | None:
        """The exit code, or the negative number of the signal that killed the process. None while it runs."""
        return self._process.poll()

    def signal(self, number: signal.Signals) -> None:
        """Send a signal if the process is still running."""
        self._process.send_signal(number)

    def stop(self) -> None:
        """Ask a worker to stop gracefully, if it is still running."""
        ask_to_stop(self._process)

    def kill(self) -> None:
        """Kill it (SIGKILL) and wait until it is gone."""
        self._process.kill()
        self._process.wait()

    def wait(self, timeout: float) -> int | None:
        """Return the exit code, or None if the process is still running after `timeout` seconds."""
        try:
            return self._process.wait(max(0.0, timeout))
        except subprocess.TimeoutExpired:
            return None

    def said(self) -> str:
        """Return its output so far."""
        return self._output.read_text(errors="replace")
