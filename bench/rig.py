"""One system in an empty place, ready to be measured: what a scenario is handed.

A scenario opens one for each thing that it measures, so that nothing of the measurement before is left.
"""

import contextlib
import itertools
import json
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from bench.job import WARM_UP
from bench.processes import Tree
from bench.records import Record, Records, overlap
from bench.servers import Servers, dibs_url
from bench.system import Load, Store, System

#: The checkout: where `bench` is imported from.
ROOT = Path(__file__).resolve().parent.parent
_READY_WITHIN = 30.0
#: The jobs that show two slots to be ready: more than one worker prefetches.
_TRIAL_JOBS, _TRIAL_SECONDS = 6, 0.1
_WARM_UP_JOBS = 500


class MeasurementFailed(Exception):
    """A system did not do what was asked of it; the text says what, and its last words."""


@dataclass(frozen=True, slots=True)
class Produced:
    """What a producer did."""

    count: int
    seconds: float
    #: When each call began, where that was asked for.
    sent: list[int]

    @property
    def rate(self) -> float:
        """Jobs per second."""
        return self.count / self.seconds if self.seconds else 0.0


class Rig:
    """A system, its empty store, its producers and workers."""

    def __init__(self, system: System, python: Path, servers: Servers, directory: Path, records: Path) -> None:
        self.system = system
        self.records = Records(records)
        self.directory = directory
        self.server = servers.get(system.store)
        #: The file or URL of the store.
        self.url = self.server.fresh(directory)
        self._variables = dict(system.environment)
        self._python = python
        self._trees: list[Tree] = []
        self._names = (f"{system.name}-{number}" for number in itertools.count(1))
        self._trial_numbers = itertools.count(WARM_UP + 100, 100)

    def use_async_jobs(self) -> None:
        """Make the task an async function in all producers and workers that start from now on."""
        self._variables["BENCH_ASYNC"] = "1"

    def use_drain_settings(self) -> None:
        """Give the producers and workers that start from now on their settings for many short jobs."""
        self._variables["BENCH_DRAIN"] = "1"

    def produce(
        self,
        mode: str,
        count: int,
        *,
        limit: float = 600.0,
        padding: int = 0,
        seconds: Sequence[float] = (0.0,),
        first: int = 0,
        keep: float | None = None,
    ) -> Produced:
        """Hand jobs over from a process of its own, which times it.

        Args:
            mode: one, threads, bulk or spaced; see `bench/producer.py`.
            count: how many.
            limit: seconds after which to stop handing over.
            padding: bytes in each job's arguments.
            seconds: how long jobs take, used in turn.
            first: the number of the first job.
            keep: seconds for which dibs is to remember a job that is done; None: as long as it does by default.
        """
        options = ["--count", count, "--limit", limit, "--padding", padding, "--first", first, "--seconds", *seconds]
        command = [str(self._python), "-m", "bench.producer", self.system.app, mode, *map(str, options)]
        kept = {} if keep is None else {"BENCH_KEEP": str(keep)}
        try:
            ran = subprocess.run(
                command,
                env=self._environment("producer") | kept,
                cwd=self.directory,
                capture_output=True,
                text=True,
                timeout=limit * 2 + 60,
                check=False,
            )
        except subprocess.TimeoutExpired:
            raise MeasurementFailed(f"The producer did not end within {limit * 2 + 60:.0f} s.") from None
        if ran.returncode:
            raise MeasurementFailed(f"The producer failed: {' / '.join(ran.stderr.strip().splitlines()[-3:])[-400:]}")
        return Produced(**json.loads(ran.stdout.splitlines()[-1]))

    def start(self, *, slots: int = 1, executors: int = 1, has_rival: bool = False) -> Tree:
        """Start a worker. See `Load`."""
        load = Load(slots, executors, next(self._names), self.url, "BENCH_DRAIN" in self._variables, has_rival)
        tree = Tree(
            [self.command(words) for words in self.system.worker(load)],
            environment=self._environment("worker") | {"BENCH_SLOTS": str(slots), **self.system.worker_environment},
            directory=self.directory,
            log=self.directory / f"{load.name}.log",
        )
        self._trees.append(tree)
        return tree

    def wait_ready(self, *trees: Tree) -> None:
        """Wait until a worker runs jobs.

        Raises:
            MeasurementFailed: none did within half a minute.
        """
        for first in self._trials("ran no job", trees):
            self.produce("one", 1, first=first)
            if self.records.wait(lambda: bool(self.records.warm_ups()), 2.0):
                return

    def warm_up(self, worker: Tree, seconds: float) -> None:
        """Pass empty jobs through a worker, so that its code is compiled and its statements are prepared.

        Raises:
            MeasurementFailed: they were not done within half a minute.
        """
        count = self.produce("one", _WARM_UP_JOBS, limit=seconds, first=2 * WARM_UP).count
        jobs = set(range(2 * WARM_UP, 2 * WARM_UP + count))
        if not self.records.wait(lambda: len(self._done(jobs)) >= count, _READY_WITHIN):
            raise MeasurementFailed(f"The warm-up took more than {_READY_WITHIN:.0f} s. It said: {worker.output}")

    def wait_two_slots(self, *trees: Tree) -> None:
        """Wait until two jobs are seen to run at the same time.

        Raises:
            MeasurementFailed: that wasn't seen within half a minute.
        """
        for first in self._trials("did not run two jobs at a time", trees):
            jobs = set(range(first, first + _TRIAL_JOBS))
            self.produce("one", _TRIAL_JOBS, first=first, seconds=(_TRIAL_SECONDS,))
            self.records.wait(lambda jobs=jobs: len(self._done(jobs)) == _TRIAL_JOBS, 2.0)  # type: ignore[misc]
            if overlap(self._done(jobs)):
                return

    def _trials(self, failing: str, trees: Sequence[Tree]) -> Iterator[int]:
        """Yield numbers for trial jobs until the time is up or a worker has ended."""
        deadline = time.monotonic() + _READY_WITHIN
        while time.monotonic() < deadline and not any(tree.has_ended for tree in trees):
            yield next(self._trial_numbers)
        said = " | ".join(tree.output for tree in trees)
        raise MeasurementFailed(f"The worker {failing} within {_READY_WITHIN:.0f} s. It said: {said or 'nothing'}")

    def command(self, words: Sequence[str]) -> list[str]:
        """Return a command with its program's full path in the system's environment. Node.js is the machine's."""
        if words[0] == "node":
            return list(words)
        program = self._python if words[0] == "python" else self._python.parent / words[0]
        return [str(program), *words[1:]]

    def stored_bytes(self) -> int:
        """Return the size of the database file; 0 where a server keeps the jobs."""
        return Path(self.url).stat().st_size if self.system.store is Store.SQLITE else 0

    def close(self) -> None:
        """Kill what runs."""
        try:
            for tree in self._trees:
                tree.kill()
        except KeyboardInterrupt:  # the run is to end, but not without this
            self.close()
            raise

    def _done(self, numbers: set[int]) -> list[Record]:
        return [record for record in self.records.warm_ups() if record.number in numbers and record.end]

    def _environment(self, role: str) -> dict[str, str]:
        """Return the environment of a producer or worker: nothing of the bench's own but what it is to know."""
        own = {key: value for key, value in os.environ.items() if not key.startswith(("DIBS_", "PYTHON", "BENCH_"))}
        return own | {
            "PATH": f"{self._python.parent}:{os.environ.get('PATH', '')}",
            "PYTHONPATH": str(ROOT),
            "NODE_PATH": str(self._python.parent.parent / "lib" / "node_modules"),
            "BENCH_RECORDS": str(self.records.path),
            "BENCH_ROLE": role,
            "BENCH_URL": self.url,
            "DIBS_URL": dibs_url(self.system.store, self.url),  # as in a deployment; the worker then starts sooner
            **self._variables,
        }


@contextlib.contextmanager
def open_rig(system: System, python: Path, servers: Servers, folder: Path) -> Iterator[Rig]:
    """Have a system in an empty place; all of it is gone afterwards.

    The store lies in `folder`, on the disk that is measured; what the jobs write lies in shared memory, if there is.
    """
    folder.mkdir(parents=True, exist_ok=True)
    shared = Path("/dev/shm")
    directory = Path(tempfile.mkdtemp(prefix=f"{system.name}-", dir=folder))
    handle, records = tempfile.mkstemp(prefix="dibs-bench-", dir=shared if os.access(shared, os.W_OK) else None)
    os.close(handle)
    try:
        rig = Rig(system, python, servers, directory, Path(records))
        try:
            yield rig
        finally:
            rig.server.release(rig.url)
            rig.close()
    finally:
        Path(records).unlink()
        shutil.rmtree(directory, ignore_errors=True)
