"""How a worker is to run."""

from __future__ import annotations

import math

import msgspec

from dibs.errors import BadOption
from dibs.model.message import LONGEST_DELAY
from dibs.system.cpus import usable_cpus
from dibs.system.processes import reports_memory

#: Seconds that running jobs get to finish after SIGTERM: less than the 30 s that Kubernetes waits by default.
GRACE = 25.0


#: Seconds that a run gets to end after it was asked to, as its time limit was reached.
INTERRUPT_TIMEOUT = 5.0
#: Larger numbers are typing errors that would exhaust the machine.
_MOST_SLOTS, _MOST_EXECUTORS = 1_000_000, 10_000


class WorkerOptions(msgspec.Struct, frozen=True, kw_only=True):
    """What `dibs worker` was told.

    Raises:
        BadOption: a value is out of bounds.
    """

    #: `module:app`.
    app: str
    #: Overrides the app's own URL.
    url: str | None = None
    #: Only these queues; empty: all that the app names.
    queues: tuple[str, ...] = ()
    #: Jobs that an executor runs at a time.
    slots: int = 1
    #: Executors; None: one per CPU that this process may use.
    processes: int | None = None
    #: End when nothing is ready.
    is_burst: bool = False
    #: Seconds that running jobs get to finish when the worker is told to stop.
    grace: float = GRACE

    #: An executor that has more memory in use (RSS) is replaced, in units of a million bytes; None: however much.
    max_memory: int | None = None
    #: An executor that has done so many jobs is replaced; None: however many.
    max_jobs: int | None = None
    #: Where it is to be asked how it is, as `[HOST:]PORT`; None: nowhere.
    metrics: str | None = None
    #: Log the jobs that are done, too.
    is_verbose: bool = False
    #: Write the log as JSON.
    logs_json: bool = False
    #: The module path and the modules that an executor imports before the app. Set by `app.worker()`.
    path: tuple[bytes, ...] = ()
    imports: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        if self.slots < 1:
            raise BadOption(f"-c {self.slots}: an executor needs at least 1 slot.")
        if self.processes is not None and self.processes < 1:
            raise BadOption(f"-p {self.processes}: a worker needs at least 1 executor.")
        if self.slots > _MOST_SLOTS:
            raise BadOption(f"-c {self.slots}: an executor can have at most {_MOST_SLOTS:,} slots.")
        if self.processes is not None and self.processes > _MOST_EXECUTORS:
            raise BadOption(f"-p {self.processes}: a worker can have at most {_MOST_EXECUTORS:,} executors.")
        if not 0 <= self.grace < math.inf:
            raise BadOption(f"--grace {self.grace}: must be 0 seconds or more.")
        msgspec.structs.force_setattr(self, "grace", min(self.grace, LONGEST_DELAY))
        if self.max_jobs is not None and self.max_jobs < 1:
            raise BadOption(f"--max-jobs {self.max_jobs}: must be 1 or more.")
        if self.max_memory is not None and self.max_memory < 1:
            raise BadOption(f"--max-memory {self.max_memory}: must be 1 MB or more.")
        for flag, number in (("--max-jobs", self.max_jobs), ("--max-memory", self.max_memory)):
            if number is not None and number >= 2**64:  # the frame to an executor cannot carry it
                raise BadOption(f"{flag} {number}: must be below 2**64. Omit it for no limit.")
        if self.max_memory is not None and not reports_memory():
            raise BadOption("--max-memory: this system does not report how much memory a process uses (no /proc).")

    @property
    def executors(self) -> int:
        """How many executors there are to be."""
        return self.processes or usable_cpus()
