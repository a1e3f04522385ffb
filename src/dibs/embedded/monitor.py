"""The thread that starts an embedded supervisor and restarts it when it exits, as a service manager would.

The thread owns the process and its socket; other threads reach them under the lock.
"""

from __future__ import annotations

import logging
import os
import socket
import subprocess
import sys
import threading
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path

import msgspec

from dibs import errors
from dibs.embedded.discovery import worker_environment
from dibs.embedded.protocol import STOP, Launch, Startup, encode
from dibs.model.backoff import Backoff

log = logging.getLogger("dibs.worker")

_RESTART = Backoff(first=1, limit=30)
#: Seconds that a supervisor gets after its grace period, for stop hooks and the broker, before it is killed.
_EXIT_TIMEOUT = 30.0


class Monitor:
    """Keeps one supervisor running from its creation until `stop` or `abort`."""

    def __init__(self, launch: Launch) -> None:
        self._launch = launch
        self._directory = Path.cwd()
        self._environment = worker_environment()
        self._started: Future[None] = Future()
        self._stopping = threading.Event()
        self._lock = threading.Lock()
        self._socket: socket.socket | None = None
        self._process: subprocess.Popen[bytes] | None = None
        self._thread = threading.Thread(target=self._run, name="dibs-worker-monitor", daemon=True)
        self._thread.start()

    def wait_until_ready(self) -> None:
        """Wait until the worker consumes, or raise the error that kept it from starting."""
        self._started.result()

    def stop(self) -> None:
        """Shut the worker down gracefully and wait for its exit."""
        if self._is_forked:
            return
        with self._lock, suppress(OSError):  # the supervisor has exited
            self._stopping.set()
            if self._socket is not None:
                self._socket.send(STOP)
        self._thread.join(min(self._launch.options["grace"] + _EXIT_TIMEOUT, threading.TIMEOUT_MAX))
        if self._thread.is_alive() and self._process is not None:
            log.warning("embedded worker killed: it did not stop in time pid=%d", self._process.pid)
            self._process.kill()
            self._thread.join(_EXIT_TIMEOUT)

    def abort(self) -> None:
        """Tell the worker to requeue its jobs and exit, without waiting for it."""
        if self._is_forked:
            return
        with self._lock, suppress(OSError):  # the supervisor has exited
            self._stopping.set()
            if self._socket is not None:
                self._socket.shutdown(socket.SHUT_WR)

    @property
    def _is_forked(self) -> bool:
        """Whether this is a forked child of the host, such as a gunicorn worker. The supervisor is not its own."""
        return os.getpid() != self._launch.host_pid

    def _run(self) -> None:
        failures = 0
        while True:
            try:
                cause, failures = f"exit code {self._run_supervisor()}", 1
            except Exception as error:  # noqa: BLE001 -- raised in the host, or logged below
                if not self._started.done():
                    self._started.set_exception(error)
                    return
                cause, failures = str(error), failures + 1
            if self._stopping.is_set() or self._is_forked:  # under gevent, threads survive a fork
                return
            delay = _RESTART.delay_after(failures)
            log.warning("embedded worker exited and will restart delay=%.1fs cause=%s", delay, cause)
            if self._stopping.wait(delay):
                return
            self._launch = msgspec.structs.replace(self._launch, tasks=(), hooks=())  # the code on disk may be newer

    def _run_supervisor(self) -> int:
        """Return the exit code of a supervisor that became ready; otherwise raise the reason."""
        ours, theirs = socket.socketpair()
        ours.setblocking(True)  # whatever the host's default timeout is
        startup = None
        try:
            with theirs:
                process = self._process = self._spawn(theirs.fileno())
            with suppress(ConnectionError), ours.makefile("rb") as reader:  # it died; its exit code says more
                ours.sendall(encode(self._launch))
                with self._lock:
                    self._socket = ours
                if self._stopping.is_set():
                    self.abort()
                if line := reader.readline():
                    startup = msgspec.json.decode(line, type=Startup)
            if startup == Startup() and not self._started.done():
                self._started.set_result(None)
            code = process.wait()
        finally:
            with self._lock:
                ours.close()
        if startup is None:
            raise errors.DibsError(f"The worker exited with code {code} before it was ready. See its log on stderr.")
        if startup.error is not None:
            raise getattr(errors, startup.error)(startup.message)
        return code

    def _spawn(self, descriptor: int) -> subprocess.Popen[bytes]:
        # In its own session, so that Ctrl-C reaches only the host, which decides when the block ends.
        return subprocess.Popen(
            [sys.executable, "-P", "-m", "dibs.worker.embedded", str(descriptor)],
            pass_fds=[descriptor],
            start_new_session=True,
            stdin=subprocess.DEVNULL,
            cwd=self._directory,
            env=self._environment,
        )
