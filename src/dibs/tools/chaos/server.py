"""Kills and starts the broker's server with the user's commands."""

import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import msgspec

from dibs.errors import BrokerError

#: At the end of a run, the seconds to wait for the kill command. The start command then runs in any case.
_TIMEOUT = 60.0
#: Seconds that the start command then gets to report a failure. A server in the foreground never exits.
_START_TIMEOUT = 5.0


class Outage(msgspec.Struct, frozen=True):
    """An interval in which the broker was down."""

    at: float
    #: When a producer first got a confirmation again. None if that has not happened yet.
    until: float | None = None


class Server:
    """Kills and restarts the broker. Never blocks: `maintain` takes each step when it is due.

    The start command may return immediately, or never (a server in the foreground). So the broker counts as back when
    it accepts a job.
    """

    def __init__(self, kill: str | None, start: str | None, output: Path) -> None:
        self._kill_command = kill
        self._start_command = start
        self._output = output
        self._running: subprocess.Popen[bytes] | None = None
        self._then: Callable[[], None] | None = None
        self._pause = 0.0
        self._due: float | None = None
        self._started: float | None = None
        self.outages: list[Outage] = []

    @property
    def is_down(self) -> bool:
        """Whether the broker was killed and has not accepted a job since."""
        return bool(self.outages) and self.outages[-1].until is None

    def kill(self, *, pause: float) -> None:
        """Run the kill command. The start command runs `pause` seconds after it has exited."""
        self.outages.append(Outage(time.monotonic()))
        self._pause, self._started = pause, None
        self._run(self._kill_command, self._on_killed)

    def maintain(self, told: float) -> None:
        """Take the next step, if it is due.

        Args:
            told: when a producer last got the confirmation that a job is stored.

        Raises:
            BrokerError: a command failed.
        """
        if self._running is not None and (code := self._running.poll()) is not None:
            self._running = None
            self._check(code)
            if self._then is not None:
                self._then()
        if self._due is not None and time.monotonic() >= self._due:
            self._start()
        if self.is_down and self._started is not None and told > self._started:
            self.outages[-1] = msgspec.structs.replace(self.outages[-1], until=told)

    def restore(self) -> None:
        """Leave the user's broker as it was found: restart it if it was killed.

        Raises:
            BrokerError: the command failed.
        """
        if not self.is_down or self._started is not None:
            return
        self._wait(_TIMEOUT)
        self._start()
        if (code := self._wait(_START_TIMEOUT)) is not None:
            self._check(code)

    def _wait(self, timeout: float) -> int | None:
        """Return the command's exit code. None if it is still running after `timeout`, or if there is no command."""
        try:
            return None if self._running is None else self._running.wait(timeout)
        except subprocess.TimeoutExpired:
            return None

    def _start(self) -> None:
        self._due, self._started = None, time.monotonic()
        self._run(self._start_command, None)

    def _on_killed(self) -> None:
        self._due = time.monotonic() + self._pause

    def _run(self, command: str | None, then: Callable[[], None] | None) -> None:
        if command is None:
            raise ValueError("No broker command is configured.")
        self._then = then
        with self._output.open("ab") as output:
            self._running = subprocess.Popen(  # noqa: S602 -- it is the user's own command
                command,
                shell=True,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )

    def _check(self, code: int) -> None:
        if code:
            said = self._output.read_text(errors="replace")[-500:].strip()
            which = "--kill-broker" if self._started is None else "--start-broker"
            raise BrokerError(f"The command of {which} exited with code {code}: {said or 'no output'}")
