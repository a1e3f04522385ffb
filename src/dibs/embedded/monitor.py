"""The thread that starts an embedded supervisor and restarts it when it exits, as a service manager would.

The thread owns the process and its socket; other threads reach them under the lock.
"""

import logging
import os
import socket
import subprocess
import threading
import time
from collections.abc import Iterable
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from pathlib import Path

import msgspec

from dibs import errors
from dibs.embedded.discovery import find_interpreter, worker_environment
from dibs.embedded.protocol import DETACH, STOP, Launch, Startup, encode
from dibs.embedded.recycling import is_recycled, is_replacement
from dibs.model.backoff import Backoff
from dibs.model.passwords import sealed
from dibs.system.blocking import slices
from dibs.system.children import start_detached
from dibs.system.polling import is_readable
from dibs.system.sockets import connected_pair

log = logging.getLogger("dibs.worker")

_RESTART = Backoff(first=1, limit=30)
#: Seconds that a supervisor gets after its grace period, for stop hooks and the broker, before it is killed.
_EXIT_TIMEOUT = 30.0
#: Seconds that the host waits for the broker at the start, and for a detached supervisor's answer. It serves no
#: request meanwhile, and gunicorn kills it after 30.
_HOST_TIMEOUT = 5.0


class Monitor:
    """Keeps one supervisor running from its creation until `stop` or `abort`."""

    def __init__(self, launch: Launch) -> None:
        self._launch = launch
        self._directory = Path.cwd()
        self._python, variables = find_interpreter()
        self._environment = worker_environment() | variables
        #: Done when the worker is ready, has failed, or the host has stopped waiting for the broker.
        self._started: Future[None] = Future()
        #: Set when only the broker is missing, or `_started` is done.
        self._imported = threading.Event()
        self._is_connecting = False
        #: The host is part of a running site, so it neither raises nor waits for a slow import.
        self._is_replacement = is_replacement()
        self._started.add_done_callback(lambda _: self._imported.set())
        self._stopping = threading.Event()
        self._lock = threading.Lock()
        self._socket: socket.socket | None = None
        self._process: subprocess.Popen[bytes] | None = None
        self._thread = threading.Thread(target=self._run, name="dibs-worker-monitor", daemon=True)
        self._thread.start()

    def wait_until_ready(self) -> None:
        """Wait until the worker consumes, or raise the mistake that kept it from starting. An outage is logged."""
        if not self._is_replacement:
            any(map(self._imported.wait, slices(None)))
        with suppress(TimeoutError):
            self._started.exception(_HOST_TIMEOUT)
        if (self._is_connecting or self._is_replacement) and self._end_start():
            cause = "the broker does not answer" if self._is_connecting else "its start is slow"
            log.warning("embedded worker is not ready and keeps trying in the background cause=%s", cause)
        self._started.result()

    def stop(self) -> None:
        """Shut the worker down gracefully. Wait for its exit, unless a web server is waiting for the host's."""
        if self._is_forked:
            return
        request = DETACH if is_recycled() else STOP
        with self._lock, suppress(OSError):  # the supervisor has exited
            self._stopping.set()
            if self._socket is not None:
                self._socket.send(request)
                if request == DETACH:
                    is_readable(self._socket, _HOST_TIMEOUT)
                    return
        for seconds in slices(min(self._launch.options["grace"] + _EXIT_TIMEOUT, threading.TIMEOUT_MAX)):
            self._thread.join(seconds)
            if not self._thread.is_alive():
                return
        if self._process is not None:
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

    def _end_start(self, error: Exception | None = None) -> bool:
        """Let the host continue or raise. Return False if that has happened before."""
        try:
            if error is None:
                self._started.set_result(None)
            else:
                self._started.set_exception(error)
        except InvalidStateError:
            return False
        return True

    def _run(self) -> None:
        failures = 0
        while True:
            began = time.monotonic()
            try:
                cause, failures = f"exit code {self._run_supervisor()}", 1
            except Exception as error:  # noqa: BLE001 -- raised in the host, or logged below
                if self._is_replacement:
                    self._end_start()
                elif self._end_start(error):
                    return
                has_waited = time.monotonic() - began >= _RESTART.limit  # for the broker, so no pause is needed
                cause, failures = str(error), 1 if has_waited else failures + 1
            if self._stopping.is_set() or self._is_forked:  # under gevent, threads survive a fork
                return
            delay = _RESTART.delay_after(failures)
            log.warning("embedded worker exited and will restart delay=%.1fs cause=%s", delay, cause)
            if self._stopping.wait(delay):
                return
            self._launch = msgspec.structs.replace(self._launch, tasks=(), hooks=())  # the code on disk may be newer

    def _run_supervisor(self) -> int:
        """Return the exit code of a supervisor that became ready; otherwise raise the reason."""
        ours, theirs = connected_pair()
        ours.setblocking(True)  # whatever the host's default timeout is
        startup = None
        try:
            with theirs:
                process = self._process = self._spawn(theirs)
            with suppress(ConnectionError), ours.makefile("rb") as reader:  # it died; its exit code says more
                ours.sendall(encode(self._launch))
                with self._lock:
                    self._socket = ours
                if self._stopping.is_set():
                    self.abort()
                startup = self._read_startup(reader)
            if startup is not None and (startup.error is None or startup.is_outage):
                self._end_start()
            code = process.wait()
        finally:
            with self._lock:
                ours.close()
        if startup is None:
            raise errors.DibsError(f"The worker exited with code {code} before it was ready. See its log on stderr.")
        if startup.error is not None:
            raise getattr(errors, startup.error)(startup.message)
        return code

    def _read_startup(self, lines: Iterable[bytes]) -> Startup | None:
        """Return the result of a supervisor's start, or None if it has exited without one."""
        try:
            for line in lines:
                if not (startup := msgspec.json.decode(line, type=Startup)).is_connecting:
                    return startup
                self._is_connecting = True
                self._imported.set()
        finally:
            self._is_connecting = False
        return None

    @sealed
    def _spawn(self, channel: socket.socket) -> subprocess.Popen[bytes]:
        # In its own session, so that Ctrl-C reaches only the host, which decides when the block ends.
        command = [self._python, "-P", "-m", "dibs.worker.embedded", str(channel.fileno())]
        return start_detached(command, [channel], directory=self._directory, environment=self._environment)
