"""The demo's workers: ordinary `dibs worker` commands, each with its own process tree."""

import time
from pathlib import Path

from dibs.tools.harness.event_log import environment
from dibs.tools.harness.process import Process

#: Seconds that the workers get to shut down cleanly.
_TIMEOUT = 30.0


class Fleet:
    """Workers, numbered from 1. Use it as a context manager: no worker outlives it."""

    def __init__(self, directory: Path, *, url: str, log: Path) -> None:
        self._directory = directory
        self._url = url
        self._log = log
        self._workers: list[Process] = []
        self._killed: set[Process] = set()

    def __enter__(self) -> Fleet:
        return self

    def __exit__(self, *_: object) -> None:
        for worker in self._workers:
            worker.kill()

    @property
    def pids(self) -> list[int]:
        """The supervisors' process ids."""
        return [worker.pid for worker in self._workers]

    @property
    def is_alive(self) -> bool:
        """Whether all workers that were not killed are still running."""
        return all(worker.code is None for worker in self._spared())

    def start(self) -> None:
        """Start one more worker: one executor with one slot."""
        number = len(self._workers) + 1
        env = environment(self._log, number) | {"DIBS_URL": self._url}
        command = ("dibs", "worker", "dibs.tools.demo.tasks:app", "-p", "1", "-c", "1")
        self._workers.append(Process(*command, env=env, output=self._directory / f"worker-{number}.log"))

    def kill(self, number: int) -> None:
        """Kill only a worker's supervisor (SIGKILL). The worker itself must ensure that its executor dies too."""
        self._killed.add(worker := self._workers[number - 1])
        worker.kill()

    def stop(self) -> bool:
        """Stop all workers (SIGTERM) and wait for them. Return True if they shut down cleanly."""
        for worker in self._workers:
            worker.stop()
        deadline = time.monotonic() + _TIMEOUT
        return all(worker.wait(deadline - time.monotonic()) == 0 for worker in self._spared())

    def _spared(self) -> list[Process]:
        return [worker for worker in self._workers if worker not in self._killed]

    def said(self) -> str:
        """Return the workers' output, for error reports."""
        return "\n".join(f"--- worker {number}\n{worker.said()}" for number, worker in enumerate(self._workers, 1))
