"""Runs the workers, of every kind, and the producers. Each process is restarted when it is gone."""

import os
import signal
import time
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec

from dibs.tools.chaos.account import Account
from dibs.tools.chaos.plan import PRODUCERS
from dibs.tools.chaos.producer import Brief
from dibs.tools.harness.event_log import environment
from dibs.tools.harness.process import Process

#: Each worker's app, executors and slots: one job at a time, on threads, and on an event loop.
WORKERS = {
    1: ("plain_app", 2, 1),
    2: ("plain_app", 1, 4),
    3: ("app", 2, 4),
    4: ("app", 1, 4),
}
#: The workers' grace period in seconds. It is shorter than the longest job.
_GRACE = 2.0
#: Seconds that workers get to shut down cleanly: the grace period, plus a margin for a busy machine.
_END_TIMEOUT = 20.0
#: A worker logs this when it is ready.
_READY = "worker ready"
#: A worker logs this when it becomes the gate's leader on RabbitMQ.
_ELECTED = "coordinates unique and limited jobs"
#: Seconds before a process that exited by itself is restarted.
_PAUSE = 0.5


class Post(NamedTuple):
    """The role of a process, such as worker 2. A restarted process takes over the same post."""

    kind: str
    number: int


class UnexpectedExit(msgspec.Struct, frozen=True):
    """A process exited without being asked to, or did not shut down cleanly."""

    who: str
    at: float
    code: int
    #: The end of its output.
    said: str


class Processes:
    """Keeps a process running in every post. The caller must call `kill_all` at the end."""

    def __init__(
        self, directory: Path, evidence: Path, url: str, *, module: str = "tasks", preloads: bool = False
    ) -> None:
        self._preloads = preloads
        self._module = f"dibs.tools.chaos.{module}"
        self._directory = directory
        self._evidence = evidence
        self._url = url
        self._brief: Brief | None = None
        self._started = 0
        self._living: dict[Post, Process] = {}
        #: When to start a process in each empty post.
        self._due: dict[Post, float] = {}
        #: The posts whose processes were asked to stop.
        self._told: set[Post] = set()
        #: When each frozen process resumes.
        self._frozen: dict[Post, float] = {}
        self.surprises: list[UnexpectedExit] = []

    def kill_all(self) -> None:
        """Kill the remaining processes, and cancel all restarts."""
        self._due.clear()
        for process in self._living.values():
            process.kill()
        self._living.clear()

    def start_workers(self) -> None:
        """Start all workers."""
        for number in WORKERS:
            self._start(Post("worker", number))

    def start_producers(self, brief: Brief) -> None:
        """Start all producers."""
        self._brief = brief
        for number in range(1, PRODUCERS + 1):
            self._start(Post("producer", number))

    @property
    def workers(self) -> list[Post]:
        """The live workers."""
        return sorted(post for post in self._living if post.kind == "worker")

    @property
    def producers(self) -> list[Post]:
        """The live producers."""
        return sorted(post for post in self._living if post.kind == "producer")

    @property
    def is_producing(self) -> bool:
        """Whether any producer has not finished its plan."""
        return any(post.kind == "producer" for post in (*self._living, *self._due))

    def find_leader(self) -> Post | None:
        """Return the live worker that was elected last, if any. Log lines begin with their time."""
        lines = ((line, post) for post in self.workers for line in self._living[post].said().splitlines())
        elections = [(line, post) for line, post in lines if _ELECTED in line]
        return max(elections)[1] if elections else None

    def is_busy(self, account: Account) -> bool:
        """Return True if any executor is running a job."""
        return bool(account.busy([pid for worker in self.workers for pid in self.executors(worker)]))

    def count_ready(self, account: Account) -> int:
        """Return the number of workers with an executor that has started."""
        return sum(not account.came_up.isdisjoint(self.executors(worker)) for worker in self.workers)

    def is_frozen(self, post: Post) -> bool:
        """Return True if the process is suspended."""
        return post in self._frozen

    def executors(self, worker: Post) -> list[int]:
        """Return the process ids of a worker's executors, and of its template if it has one."""
        pid = self._living[worker].pid
        try:
            return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
        except FileNotFoundError, ProcessLookupError:
            return []

    # Faults

    def kill(self, post: Post, *, pause: float) -> None:
        """Kill a process (SIGKILL). It is restarted after `pause` seconds."""
        self._living.pop(post).kill()
        self._due[post] = time.monotonic() + pause
        self._frozen.pop(post, None)
        self._told.discard(post)

    def kill_executors(self, worker: Post, pids: list[int]) -> None:
        """Kill these executors of a worker (SIGKILL). A pid that an unrelated process has reused is skipped."""
        parent = self._living[worker].pid
        for pid in pids:
            if not hasattr(os, "pidfd_open"):  # a Python that was built for an old glibc, such as conda's
                with suppress(ProcessLookupError):
                    if _parent_of(pid) == parent:
                        os.kill(pid, signal.SIGKILL)
                continue
            try:
                handle = os.pidfd_open(pid)
            except ProcessLookupError:
                continue
            try:
                if _parent_of(pid) == parent:
                    signal.pidfd_send_signal(handle, signal.SIGKILL)
            except ProcessLookupError:
                continue
            finally:
                os.close(handle)

    def stop(self, post: Post) -> None:
        """Ask a process to shut down cleanly (SIGTERM)."""
        self._told.add(post)
        self._living[post].signal(signal.SIGTERM)

    def freeze(self, post: Post, *, until: float) -> None:
        """Suspend a process (SIGSTOP). `maintain` resumes it at `until`."""
        self._living[post].signal(signal.SIGSTOP)
        self._frozen[post] = until

    def maintain(self) -> None:
        """Resume the frozen processes that are due, detect exits, and restart the processes that are due."""
        now = time.monotonic()
        for post in [post for post, until in self._frozen.items() if until <= now]:
            del self._frozen[post]
            self._living[post].signal(signal.SIGCONT)
        for post, process in list(self._living.items()):
            if (code := process.code) is not None:
                del self._living[post]
                self._on_end(post, process, code, now)
        for post in [post for post, due in self._due.items() if due <= now]:
            del self._due[post]
            self._start(post)

    def _on_end(self, post: Post, process: Process, code: int, now: float) -> None:
        is_told = post in self._told
        self._told.discard(post)
        self._frozen.pop(post, None)
        if post.kind == "producer" and code == 0:
            return  # it has enqueued all its jobs
        self._due[post] = now + (0.0 if is_told else _PAUSE)
        if not (is_told and _is_in_order(process, code)):
            self.surprises.append(
                UnexpectedExit(f"{post.kind} {post.number}", now, code, process.said()[-500:].strip())
            )

    def end(self) -> None:
        """Resume frozen processes, stop the workers, kill the producers, and wait for all of them."""
        for post in list(self._frozen):
            self._frozen[post] = 0.0
        self.maintain()
        self._due.clear()
        for post in self.producers:
            self._living.pop(post).kill()
        for post in self.workers:
            self.stop(post)
        deadline = time.monotonic() + _END_TIMEOUT
        for post in self.workers:
            process = self._living.pop(post)
            self._told.discard(post)
            code = process.wait(deadline - time.monotonic())
            if code is None:
                process.kill()
            if code is None or not _is_in_order(process, code):
                self.surprises.append(
                    UnexpectedExit(
                        f"worker {post.number}", time.monotonic(), code or -9, process.said()[-500:].strip()
                    )
                )

    def _start(self, post: Post) -> None:
        env = environment(self._evidence, post.number) | {"DIBS_URL": self._url}
        if post.kind == "producer" and self._brief is not None:
            command = ["dibs.tools.chaos.producer"]
            env |= self._brief.environment()
        else:
            app, processes, slots = WORKERS[post.number]
            command = ["dibs", "worker", f"{self._module}:{app}"]
            command += ["-p", str(processes), "-c", str(slots), "--grace", str(_GRACE)]
            command += ["--preload"] * self._preloads
        self._started += 1
        output = self._directory / f"{post.kind}-{post.number}-{self._started:04}.log"
        self._living[post] = Process(*command, env=env, output=output)


def _is_in_order(process: Process, code: int) -> bool:
    """Return True if a stopped worker exited cleanly.

    A worker that does not handle signals yet dies of SIGTERM. That is clean, because it holds no jobs.
    """
    return code == 0 or (code == -signal.SIGTERM and _READY not in process.said())


def _parent_of(pid: int) -> int:
    try:
        return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])
    except FileNotFoundError:
        return 0
