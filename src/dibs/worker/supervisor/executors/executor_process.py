"""One executor as the operating system sees it: starts, signals, kills and reaps its process group."""

import logging
import os
import signal
import sys
from collections.abc import Sequence
from contextlib import suppress

from dibs.model.message import now_ms
from dibs.system import inspection, shared_memory
from dibs.system.children import OUTLIVING_OPTION, ProcessGroup, allow_descriptors
from dibs.system.forking import adopt
from dibs.system.processes import find_group, resident_bytes
from dibs.text.logformat import one_line
from dibs.worker import report_mirror
from dibs.worker.frames import Keep, pack
from dibs.worker.supervisor.executors.link import Channels

log = logging.getLogger("dibs.worker")

#: The maximum bytes per read from the pipe of dumps.
_READ_BYTES = 64 * 1024
#: The supervisor's descriptors for one executor: two sockets, a mirror, and pipes for permits, dumps and its group.
_DESCRIPTORS_PER_EXECUTOR = 8
#: Descriptors for the broker, probes and executors that are being replaced.
_SPARE_DESCRIPTORS = 256
#: Exit statuses from here on are the codes of crashes on Windows, which are known in hexadecimal.
_FIRST_CRASH_STATUS = 0x8000_0000
_BACKGROUND_KILLED = (
    f"background process killed with its executor; to keep it, pass {OUTLIVING_OPTION} pid=%d program=%s executor=%d"
)


def make_room_for(executors: int) -> None:
    """Raise the limit of open files if it is too low. The usual 1,024 are too few for a large machine."""
    allow_descriptors(executors * _DESCRIPTORS_PER_EXECUTOR + _SPARE_DESCRIPTORS)


class ExecutorProcess:
    """The process at the other end of `channels`. If it cannot be started, the channels are closed.

    Args:
        forked_pid: the process that the template has forked. With None, a program is started.
        is_template: start the template.
    """

    def __init__(self, channels: Channels, forked_pid: int | None, *, is_template: bool) -> None:
        try:
            self._group = _start(channels, is_template=is_template) if forked_pid is None else adopt(forked_pid)
        except OSError:
            channels.close()
            raise
        channels.theirs.close()
        self._socket = channels.socket
        #: When it was started, in ms since 1970.
        self.started = now_ms()
        self._is_killed = False
        self._dumps: int | None = None

    @property
    def pid(self) -> int:
        """Its process id, which is also the id of its session and process group."""
        return self._group.pid

    @property
    def memory_bytes(self) -> int:
        """Its current memory use (RSS), or 0 if the system does not report it."""
        return resident_bytes(self.pid)

    def keep_open(self, descriptors: Sequence[int]) -> None:
        """Pass it descriptors that it must keep open until it exits. Call this before its first job."""
        with suppress(ConnectionError):  # it died, which is handled when it is reaped
            self._group.send_descriptors(self._socket, pack((Keep(),)), descriptors)

    def wake(self) -> None:
        """Signal it to read its socket."""
        self._group.wake()

    def ask_for_stacks(self) -> None:
        """Make it send `Stacks`, which it can do only while it runs Python code."""
        inspection.ask(self.pid)

    def send_dump_pipe(self) -> None:
        """Pass it the pipe into which it writes its dumps."""
        with suppress(OSError):  # it has died, or descriptors are short; it works without dumps
            self._dumps, theirs = inspection.open_dump_pipe()
            try:
                self._group.send_descriptors(self._socket, pack((Keep(),)), [theirs])
            finally:
                os.close(theirs)

    def send_mirror(self) -> report_mirror.Mirror | None:
        """Pass it the memory for its unsent reports, and return this side's view. None: it must do without."""
        if (descriptor := shared_memory.create(report_mirror.BYTES)) is None:
            return None
        try:
            view = report_mirror.Mirror(descriptor)
            self._group.send_descriptors(self._socket, pack((Keep(),)), [descriptor])
        except OSError:
            return None
        finally:
            os.close(descriptor)
        return view

    def ask_for_dump(self) -> None:
        """Make it write the stacks of its threads for `read_dump`, if the system can. Older dumps are discarded."""
        if self._dumps is not None:
            self.read_dump()
            inspection.ask_for_dump(self.pid)

    def read_dump(self) -> bytes:
        """Return the part of a dump that has arrived since the last call."""
        with suppress(BlockingIOError):
            if self._dumps is not None:
                return os.read(self._dumps, _READ_BYTES)
        return b""

    def kill(self, *, is_quiet: bool = False) -> None:
        """Kill it, and all processes that its jobs started in its process group. Those are logged, unless quiet."""
        others = {} if self._is_killed or is_quiet else find_group(self.pid)
        self._is_killed = True
        if not self._group.kill():
            return
        for pid, process in others.items():
            log.warning(
                _BACKGROUND_KILLED,
                pid,
                one_line(process.program),
                self.pid,
            )

    def reap(self, *, is_waiting: bool = False) -> ExecutorExit | None:
        """Return how it exited, or None if it is alive. Its process group is killed before it is reaped.

        The pid of a zombie cannot be reused, so the kill cannot hit an unrelated process group.
        """
        if not self._group.has_exited(is_waiting=is_waiting):
            return None
        self.kill()
        return ExecutorExit(*self._group.reap())

    def close(self) -> None:
        """Close the pipes, which kills any process that is left in the group."""
        self._group.close()
        if self._dumps is not None:
            os.close(self._dumps)


def _start(channels: Channels, *, is_template: bool) -> ProcessGroup:
    # -P: a user's file with the name of a standard module must not shadow that module during the start.
    command = [sys.executable, "-P", "-m", "dibs.worker.main", str(channels.theirs.fileno()), str(channels.permits)]
    return ProcessGroup(command + ["template"] * is_template, [channels.theirs, channels.permits])


class ExecutorExit:
    """How an executor ended."""

    def __init__(self, code: int, peak_bytes: int) -> None:
        #: The exit status, or the negated signal number if a signal ended it.
        self.code = code
        #: Its peak memory use.
        self.peak_bytes = peak_bytes

    def __str__(self) -> str:
        """Describe the cause of the exit, for display."""
        memory = f"peak memory {self.peak_bytes / 1048576:.0f} MiB"
        if self.code >= _FIRST_CRASH_STATUS:
            return f"exit status 0x{self.code:X}, {memory}"
        if self.code >= 0:
            return f"exit status {self.code}, {memory}"
        return f"signal {-self.code} ({_signal_name(-self.code)}), {memory}"


def _signal_name(number: int) -> str:
    try:
        return signal.Signals(number).name
    except ValueError:
        return "unknown"
