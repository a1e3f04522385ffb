"""Event logs for processes that may be killed at any moment. Each event is one line, appended by a single write.

Each process has its own file. A SIGKILL can cut a write at a page boundary, so the last line of a killed process may
be incomplete; in a shared file, another process's next line would be joined to it.
The logs do not depend on any broker, so they are evidence for or against one. Times come from the machine's
monotonic clock, which all processes share.
"""

import os
import time
from functools import cached_property
from pathlib import Path

import msgspec

_DIRECTORY, _NUMBER = "DIBS_TRIAL_EVIDENCE", "DIBS_TRIAL_NUMBER"


class Event(msgspec.Struct, frozen=True, array_like=True):
    """Something that happened in a process."""

    kind: str
    #: Seconds on the monotonic clock.
    at: float
    #: Number of the worker or producer, from 1.
    number: int
    #: The id of the process that it happened in.
    pid: int
    #: The job. Empty if the event is not about a job.
    job: str = ""
    #: Identifies this run of the job. Empty if the event is not about a run.
    run: str = ""
    #: Further facts, whose form depends on the kind.
    detail: str = ""


def environment(directory: Path, number: int) -> dict[str, str]:
    """Return the environment variables that give a child process its log directory and its number."""
    return {_DIRECTORY: str(directory), _NUMBER: str(number)}


class EventWriter:
    """Writes the events of one process. The file is created at the first event."""

    def __init__(self, directory: Path, number: int) -> None:
        #: The directory of the event logs.
        self.directory = directory
        #: Number of the worker or producer that this process belongs to.
        self.number = number

    @classmethod
    def from_environment(cls) -> EventWriter:
        """Return a writer for the variables from `environment`. Without them, the writer cannot write."""
        return cls(Path(os.environ.get(_DIRECTORY, os.devnull)), int(os.environ.get(_NUMBER, "0")))

    @cached_property
    def _descriptor(self) -> int:
        path = self.directory / f"{os.getpid()}-{time.monotonic_ns()}.jsonl"
        return os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_EXCL, 0o600)

    def write(self, kind: str, *jobs: str, run: str = "", detail: str = "") -> None:
        """Append an event for each of these jobs. Without jobs, append one event that has no job.

        Raises:
            OSError: the write failed or was incomplete.
        """
        at, pid = time.monotonic(), os.getpid()
        events = [Event(kind, at, self.number, pid, job, run, detail) for job in jobs or ("",)]
        data = b"".join(msgspec.json.encode(event) + b"\n" for event in events)
        if (written := os.write(self._descriptor, data)) < len(data):
            raise OSError(f"Only {written} of {len(data)} bytes of evidence could be written; is the disk full?")


class Evidence:
    """Reads the event logs of all processes as they grow."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        #: How far each file was read.
        self._read: dict[str, int] = {}

    def news(self) -> list[Event]:
        """Return the events written since the last call, in order of time within each process.

        An incomplete last line is left for the next call: it is still being written, or its writer is dead.

        Raises:
            OSError: a line other than the last one is unreadable.
        """
        found: list[Event] = []
        with os.scandir(self._directory) as entries:
            for entry in entries:
                begin = self._read.get(entry.path, 0)
                # On Windows, `entry.stat` has a stale size for a file that is open.
                if Path(entry.path).stat().st_size > begin:
                    found += self._read_on(entry.path, begin)
        return sorted(found, key=lambda event: event.at)

    def _read_on(self, path: str, begin: int) -> list[Event]:
        with Path(path).open("rb") as file:
            file.seek(begin)
            whole, newline, _ = file.read().rpartition(b"\n")
        self._read[path] = begin + len(whole) + len(newline)
        try:
            return [msgspec.json.decode(line, type=Event) for line in whole.splitlines()]
        except msgspec.DecodeError as error:
            raise OSError(f"The evidence in {path} is damaged: {error}.") from error
