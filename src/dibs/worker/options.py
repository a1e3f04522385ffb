"""The options of a worker."""

import math

import msgspec

from dibs.errors import BadOption
from dibs.model.message import LONGEST_DELAY
from dibs.system.cpus import usable_cpus
from dibs.system.forking import CAN_ADOPT
from dibs.system.processes import reports_memory

#: Seconds that running jobs get to finish after SIGTERM: less than the 30 s that Kubernetes waits by default.
GRACE = 25.0


#: Seconds that a run has to end after it was interrupted at its time limit.
INTERRUPT_TIMEOUT = 5.0
#: Larger numbers are typing errors that would exhaust the machine.
_MOST_SLOTS, _MOST_EXECUTORS = 1_000_000, 10_000


class WorkerOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The options of `dibs worker`.

    Raises:
        BadOption: a value is out of bounds.
    """

    #: `module:app`.
    app: str
    #: Overrides the app's own URL.
    url: str | None = None
    #: The queues to consume. If empty, all queues that the app names.
    queues: tuple[str, ...] = ()
    #: The queues of the app that are not consumed. Only without `queues`.
    excluded_queues: tuple[str, ...] = ()
    #: "strict" if each queue takes precedence over those after it, or "turns".
    queue_order: str = "turns"
    #: The number of jobs that an executor runs concurrently.
    slots: int = 1
    #: The number of executors. If None, one per CPU that this process may use, up to `max_processes`.
    processes: int | None = None
    #: The most executors that are alive at once, with replacements and those for suspects. None means no limit.
    max_processes: int | None = None
    #: Exit when no job is ready.
    is_burst: bool = False
    #: Exit after this many seconds without a job. None means never.
    max_idle: float | None = None
    #: Seconds that running jobs have to finish during a shutdown.
    grace: float = GRACE

    #: An executor whose RSS exceeds this many MB (millions of bytes) is replaced. None means no limit.
    max_memory: int | None = None
    #: An executor is replaced after this many jobs. None means no limit.
    max_jobs: int | None = None
    #: Import the app once, in a template process, and fork the executors from it.
    preloads: bool = False
    #: The `[HOST:]PORT` on which to serve metrics and health checks. None disables them.
    metrics: str | None = None
    #: Also log the jobs that succeed.
    is_verbose: bool = False
    #: Write the log as JSON.
    logs_json: bool = False
    #: The module path and the modules that an executor imports before the app. Set by `app.worker()`.
    path: tuple[bytes, ...] = ()
    imports: tuple[str, ...] = ()

    __repr__ = object.__repr__  # hides the URL

    def __post_init__(self) -> None:
        self._check_queues()
        self._check_max_idle()
        self._check_max_processes()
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
        self._check_system()

    def _check_queues(self) -> None:
        if self.queues and self.excluded_queues:
            raise BadOption(
                "--exclude-queue cannot be combined with -q. Name either the queues to consume or those to leave out."
            )
        if self.queue_order == "strict" and not self.queues:
            raise BadOption("--queue-order strict needs the queues, the most urgent first: -q high -q low.")

    def _check_max_idle(self) -> None:
        if self.max_idle is None:
            return
        if not 0 < self.max_idle < math.inf:
            raise BadOption(
                f"--max-idle {self.max_idle:g}: must be a number of seconds above 0. Omit it for no limit, or use "
                "--burst to exit as soon as no job is ready."
            )
        if self.is_burst:
            raise BadOption("--max-idle cannot be combined with --burst, which exits as soon as no job is ready.")

    def _check_max_processes(self) -> None:
        if (most := self.max_processes) is None:
            return
        if most < 1:
            raise BadOption(f"--max-processes {most}: a worker needs at least 1 executor.")
        if self.processes is not None and self.processes > most:
            raise BadOption(f"-p {self.processes} is more than --max-processes {most}. Lower -p, or omit it.")

    def _check_system(self) -> None:
        if self.max_memory is not None and not reports_memory():
            raise BadOption("--max-memory: this system does not report how much memory a process uses (no /proc).")
        if self.preloads and not CAN_ADOPT:
            raise BadOption("--preload works only on Linux. Omit it, and each executor imports the app itself.")

    @property
    def executors(self) -> int:
        """The number of executors to start."""
        return self.processes or min(usable_cpus(), self.max_processes or _MOST_EXECUTORS)
