"""A worker's processes, all of them: started, looked at and killed as one, whatever sessions they make of themselves.

Linux only: it reads /proc.
"""

import contextlib
import os
import secrets
import signal
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

_MARK = "BENCH_TREE"
_GONE_WITHIN = 20.0


class Tree:
    """The processes that some commands started, and all that these started in turn."""

    def __init__(
        self, commands: Sequence[Sequence[str]], *, environment: Mapping[str, str], directory: Path, log: Path
    ) -> None:
        """Start the commands."""
        self._mark = secrets.token_hex(8)
        self._log = log
        self._processes: list[subprocess.Popen[bytes]] = []
        #: When the first one was started, on the clock of `bench.records`.
        self.started = time.monotonic_ns()
        try:
            for command in commands:
                self._start(command, {**environment, _MARK: self._mark}, directory)
        except BaseException:  # Ctrl-C too: nobody else knows of them yet
            self.kill()
            raise

    def _start(self, command: Sequence[str], environment: Mapping[str, str], directory: Path) -> None:
        with self._log.open("ab") as output:
            process = subprocess.Popen(
                command,
                env=environment,
                cwd=directory,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        self._processes.append(process)

    @property
    def has_ended(self) -> bool:
        """Whether one of the commands has ended by itself."""
        return any(process.poll() is not None for process in self._processes)

    @property
    def output(self) -> str:
        """The end of what the processes printed, on one line."""
        return " / ".join(self._log.read_text(errors="replace").strip().splitlines()[-3:])[-400:]

    def count_in_output(self, text: str) -> int:
        """Return how often the processes have printed this text."""
        return self._log.read_text(errors="replace").count(text)

    def members(self) -> set[int]:
        """Return the pids of all living processes of the tree: told by descent, or by a mark in the environment."""
        parents = dict(_parents())
        mark = f"{_MARK}={self._mark}".encode()
        found = {process.pid for process in self._processes} | {pid for pid in parents if mark in _environment(pid)}
        return _with_descendants(found, parents)

    def cpu_seconds(self) -> float:
        """Return the CPU time that the tree has used."""
        return sum(map(_cpu_seconds, self.members()))

    def memory_bytes(self) -> int:
        """Return the memory that the tree costs: shared pages count by their share (PSS)."""
        return sum(_pss_bytes(pid) for pid in self.members())

    def kill(self) -> int:
        """Kill all of it at once (SIGKILL); return when, and wait until it is gone."""
        members = self.members()
        _signal(members, signal.SIGSTOP)  # else a supervisor may see its child die, and requeue the job in time
        killed = time.monotonic_ns()
        deadline = time.monotonic() + _GONE_WITHIN
        while members:
            _signal(members, signal.SIGKILL)
            for process in self._processes:
                process.poll()  # reaps it, else it would stay a member
            members = self.members()
            if time.monotonic() > deadline:
                raise RuntimeError(f"Processes {sorted(members)} did not end within {_GONE_WITHIN:.0f} s of SIGKILL.")
        for process in self._processes:
            process.wait()
        return killed


def cpu_seconds(pid: int) -> float:
    """Return the CPU time that a process and its descendants have used."""
    return sum(map(_cpu_seconds, _with_descendants({pid}, dict(_parents()))))


def _signal(pids: set[int], number: int) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


def _with_descendants(pids: set[int], parents: Mapping[int, int]) -> set[int]:
    while more := {pid for pid, parent in parents.items() if parent in pids} - pids:
        pids = pids | more
    return pids & parents.keys()


def _parents() -> Iterator[tuple[int, int]]:
    """Yield each living process with its parent."""
    for entry in os.scandir("/proc"):
        if entry.name.isdigit():
            with contextlib.suppress(OSError):
                # The name in brackets may hold anything, brackets and spaces too.
                state, parent = Path(entry.path, "stat").read_text(errors="replace").rpartition(")")[2].split()[:2]
                if state not in "ZX":
                    yield int(entry.name), int(parent)


def _environment(pid: int) -> bytes:
    with contextlib.suppress(OSError):
        return Path(f"/proc/{pid}/environ").read_bytes()
    return b""


def _cpu_seconds(pid: int) -> float:
    """Return the time of a process, with its ended threads and children.

    The process's clock counts nanoseconds. Linux reports the sum for ended children only in ticks.
    """
    with contextlib.suppress(OSError):  # it has just ended
        user, system = Path(f"/proc/{pid}/stat").read_text(errors="replace").rpartition(")")[2].split()[13:15]
        clock = ~pid << 3 | 2  # as clock_getcpuclockid(3) computes it
        return time.clock_gettime(clock) + (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")
    return 0.0


def _pss_bytes(pid: int) -> int:
    with contextlib.suppress(OSError):
        for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines():
            if line.startswith("Pss:"):
                return int(line.split()[1]) * 1024
    return 0
