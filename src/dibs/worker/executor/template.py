"""The template of `--preload`: a process that has imported the app, runs no job, and forks executors on request.

A request is the new executor's socket and permits. The executor answers on that socket with its pid.
`supervisor/template.py` is the other side.
"""

from __future__ import annotations

import atexit
import gc
import io
import os
import select
import signal
import sys
import threading
from contextlib import suppress
from typing import Any, NoReturn

from dibs.system.forking import PID, connected_ports, fork_sibling, rename_process
from dibs.system.signals import blocked
from dibs.worker.executor.ipc import SupervisorLine

_NAME = "dibs-template"
_THREADS = "the import left threads running, which executors lack with --preload; start them in on_start threads=%s"
_CONNECTIONS = (
    "the import left connections open, which executors share with --preload; open them in on_start ports=%s"
)
_NOT_FORKED = "the template cannot fork error=%s"
_BUFFERED = io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom


class Template:
    """Create it before the app is imported."""

    def __init__(self, line: SupervisorLine) -> None:
        self._line = line
        self._executor_name = rename_process(_NAME)
        self._poll = vars(select)["poll"]
        #: The buffered files that the import has left open.
        self._files: list[Any] = []

    def serve(self) -> None:
        """Fork executors. This returns only in an executor, whose line is then its own."""
        self._prepare()
        while True:
            descriptor, permits = self._line.wait_for_descriptors(2)
            if self._fork():
                break
            os.close(descriptor)
            os.close(permits)
        if (numpy_random := sys.modules.get("numpy.random")) is not None:
            numpy_random.seed()  # Python's own `random` does that at every fork
        with suppress(ConnectionError):  # the supervisor is gone, which the next read notices
            os.write(descriptor, PID.pack(os.getpid()))
        # The line needs the original `poll`, as without a template. gevent's works only on its own thread.
        names: Any = vars(select)
        patched, names["poll"] = names.get("poll", self._poll), self._poll
        self._line.connect(descriptor, permits)
        names["poll"] = patched
        self._line.set_up()

    def exit_executor(self) -> NoReturn:
        """Exit as Python does, but without unloading the modules, which would copy most of the shared pages."""
        vars(threading)["_shutdown"]()  # joins the threads and stops their pools, as `multiprocessing` does
        atexit._run_exitfuncs()  # noqa: SLF001
        _flush(self._files + _find_files())
        os._exit(0)

    def _prepare(self) -> None:
        """Close what executors must not share, and warn about the rest. `import_app` has closed the broker."""
        _close_django_connections()
        others = [thread.name for thread in threading.enumerate() if thread is not threading.current_thread()]
        if names := sorted(name for name in others if not name.startswith("dibs-")):  # those start again on demand
            self._line.warn(_THREADS, ",".join(names))
        if ports := connected_ports():
            self._line.warn(_CONNECTIONS, ",".join(map(str, ports)))
        if "asyncio" in sys.modules:
            import dibs.worker.executor.asyncio_pool  # noqa: F401, PLC0415  # pyright: ignore[reportUnusedImport]
        self._files = _find_files()
        gc.freeze()  # a collection writes to each object that it visits, which would copy the shared pages

    def _fork(self) -> bool:
        """Fork an executor, and return whether this is it."""
        _flush(self._files)  # or each executor would write the rest again
        handler = signal.getsignal(signal.SIGTERM)
        with blocked(signal.SIGTERM):  # a fork resets its handler, see `worker/main.py`
            try:
                is_executor = fork_sibling(self._executor_name)
            except OSError as error:
                self._line.warn(_NOT_FORKED, str(error))
                return False
            if is_executor and handler is not None:
                signal.signal(signal.SIGTERM, handler)
        return is_executor


def _find_files() -> list[Any]:
    """Return the buffered files among the objects that are not frozen."""
    # `isinstance` would evaluate lazy objects, such as Django's.
    return [each for each in gc.get_objects() if issubclass(type(each), _BUFFERED)]


def _flush(files: list[Any]) -> None:
    for file in (sys.stdout, sys.stderr, *files):
        with suppress(Exception):  # it is closed, or it is the app's own object, which may raise anything
            file.flush()


def _close_django_connections() -> None:
    """Close the databases, pools and caches of Django, which any app may have set up. This never imports Django."""
    if (conf := sys.modules.get("django.conf")) is None or not conf.settings.configured:
        return
    if (db := sys.modules.get("django.db")) is not None:
        for connection in db.connections.all(initialized_only=True):
            connection.close()
            if hasattr(connection, "close_pool"):
                connection.close_pool()
    if (cache := sys.modules.get("django.core.cache")) is not None:
        cache.caches.close_all()
