"""The supervisor's handle to the template of `--preload`. `executor/preload/template.py` is the other side.

Forked executors are the supervisor's own children, so the template's death does not affect them. The next request
then starts a new template, as it does after a template has become an executor itself. No call waits for the template,
because it runs user code.
"""

import logging
import selectors
from collections.abc import Callable

import msgspec

from dibs.system.forking import NO_FORK, PID, adopt_orphans
from dibs.worker.frames import Frame, Setup
from dibs.worker.supervisor.executors.executor_process import ExecutorExit
from dibs.worker.supervisor.executors.handle import ExecutorHandle
from dibs.worker.supervisor.executors.link import Channels
from dibs.worker.supervisor.executors.slow_starts import SlowStarts

log = logging.getLogger("dibs.worker")


class TemplateHandle:
    """Asks for one executor at a time. It registers its sockets in the selector, with itself as their data."""

    def __init__(
        self, selector: selectors.BaseSelector, on_frame: Callable[[ExecutorHandle, Frame], None], starts: SlowStarts
    ) -> None:
        self._selector = selector
        self._on_frame = on_frame
        self._starts = starts
        self._handle: ExecutorHandle | None = None
        #: The channels and the first frame of the executor that was requested.
        self._request: tuple[Channels, Setup] | None = None
        #: Whether a template has become an executor, so that the app is imported more than once.
        self._has_become_executor = False

    @property
    def pids(self) -> list[int]:
        """The template's process id, if it runs."""
        return [] if self._handle is None else [self._handle.process.pid]

    @property
    def is_asked(self) -> bool:
        """Whether an executor was requested and has not answered."""
        return self._request is not None

    def may_ask(self, *, is_worker_ready: bool) -> bool:
        """Return whether an executor may be requested now.

        A second import waits until the worker is ready. It may fail, as on a bound port, and must not fail the start.
        """
        return not self.is_asked and (is_worker_ready or not self._has_become_executor)

    def ask(self, setup: Setup) -> None:
        """Request an executor, and start the template if there is none."""
        if self._handle is None:
            adopt_orphans()
            self._handle = ExecutorHandle(setup, is_template=True)
            self._selector.register(self._handle.link, selectors.EVENT_READ, self)
        channels = Channels()
        try:
            self._handle.process.keep_open([channels.theirs.fileno(), channels.permits])
        except OSError:
            channels.close()
            raise
        channels.theirs.close()
        self._request = channels, setup
        self._starts.begin("template", self._handle.process.pid)
        self._selector.register(channels.socket, selectors.EVENT_READ, self)

    def receive(self, max_jobs: int | None) -> ExecutorHandle | None:
        """Handle the template's frames, and return the requested executor if it has answered.

        Raises:
            OSError: the executor will not come.
        """
        self._read()
        if self._request is None:
            return None
        channels, setup = self._request
        try:
            answer = channels.socket.recv(PID.size)
        except BlockingIOError:
            return None
        except ConnectionError:
            answer = b""
        self._request = None
        if self._handle is not None:
            self._starts.end(self._handle.process.pid)
        self._selector.unregister(channels.socket)
        if len(answer) == PID.size and answer != NO_FORK:
            return ExecutorHandle(setup, max_jobs, forked=(channels, PID.unpack(answer)[0]))
        channels.close()
        handle = self._handle
        if answer != NO_FORK or handle is None or handle.link not in self._selector.get_map():
            raise ChildProcessError("the template did not fork it")
        self._handle = None
        self._has_become_executor = True
        self._selector.unregister(handle.link)
        handle.become_executor(setup, max_jobs)
        return handle

    def _read(self) -> None:
        handle = self._handle
        if handle is None or handle.link not in self._selector.get_map():
            return
        try:
            for frame in handle.link.read(is_ready=handle.lifecycle.is_ready):
                self._on_frame(handle, frame)
        except msgspec.DecodeError as error:
            log.error("template killed: invalid message pid=%d error=%s", handle.process.pid, error)
        else:
            if not handle.link.is_silent and not handle.lifecycle.is_refused:
                return
        self._selector.unregister(handle.link)
        handle.process.kill()  # a thread of the import could keep it from exiting

    def reap(self) -> ExecutorExit | None:
        """Return how the template died, unless it is alive or has reported that it cannot import the app."""
        handle = self._handle
        if handle is None or (death := handle.process.reap()) is None:
            return None
        self._read()
        if handle.link in self._selector.get_map():
            self._selector.unregister(handle.link)
        handle.close()
        self._handle = None
        self._starts.end(handle.process.pid)
        if handle.lifecycle.is_refused:
            return None
        log.warning("template died; the next executor needs a new import pid=%d cause=%s", handle.process.pid, death)
        return death

    def close(self) -> None:
        """Kill the template. A requested executor exits when its socket closes."""
        if self._handle is not None:
            self._handle.process.kill(is_quiet=self.is_asked)  # its own new fork may not have left the group yet
            self._handle.process.reap(is_waiting=True)
            self._handle.close()
        if self._request is not None:
            self._request[0].close()
