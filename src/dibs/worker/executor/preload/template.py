"""The template of `--preload`: a process that has imported the app, runs no job, and forks executors on request.

A request is the new executor's socket and permits. The executor answers on that socket with its pid.
If executors would share a connection or a seed, the template answers `NO_FORK` and becomes the executor itself.
`supervisor/executors/template.py` is the other side.
"""

import atexit
import gc
import io
import os
import select
import sys
import threading
from contextlib import suppress
from os import close  # bound before gevent can patch it: its version waits for an event loop
from typing import Any, NoReturn

from dibs.app import Dibs
from dibs.system.forking import NO_FORK, PID, fork_sibling, rename_process
from dibs.system.inheritance import NewDescriptors
from dibs.worker.executor.ipc import SupervisorLink
from dibs.worker.executor.own_code import OwnCode
from dibs.worker.executor.preload import seeds, sharing
from dibs.worker.executor.stop_signals import keeping_stop_handlers

_NAME = "dibs-template"
_THREADS = "the import left threads running, which executors lack with --preload; start them in on_start threads=%s"
_CONNECTIONS = (
    "the import left connections open, so each executor imports the app itself despite --preload; "
    "close them at the end of the import, or open them in on_start open=%s"
)
_SEEDED = (
    "the import seeded or created random generators, so each executor imports the app itself despite --preload; "
    "do that in on_start generators=%s"
)
_RESEEDED = (
    "the import left random generators, which get a new seed in each executor with --preload; "
    "if their numbers must repeat, seed them in on_start generators=%s"
)
_LOCKS = (
    "the import left locks of multiprocessing, which executors share with --preload, and which stay locked if their "
    "holder dies; create them in on_start locks=%s"
)
_NOT_FORKED = "the template cannot fork error=%s"
_BUFFERED = io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom


class TemplateProcess:
    """Create it before the app is imported."""

    def __init__(self, link: SupervisorLink) -> None:
        self._link = link
        self._executor_name = rename_process(_NAME)
        self._poll = vars(select)["poll"]
        #: Whether this process is an executor that a template has forked.
        self.is_forked = False
        self._descriptors = NewDescriptors()
        self._seeds = seeds.Seeds()
        #: The buffered files that the import has left open.
        self._files: list[Any] = []
        self._log_handlers: list[tuple[Any, str]] = []
        self._databases: set[str] = set()
        #: The generators that only another import sets correctly.
        self._generators: list[str] = []

    def serve(self, app: Dibs) -> None:
        """Fork executors. This returns only in an executor, whose link is then its own."""
        warnings = self._prepare(app)
        while True:
            descriptor, permits = self._link.wait_for_descriptors(2)
            sharing.disconnect_log_handlers(self._log_handlers)
            # Each time, because a thread may have opened one.
            channels = self._descriptors.find_channels(without=(descriptor, permits))
            if not self._may_fork(channels):
                self._become_executor(descriptor, permits)
                return
            while warnings:
                self._link.warn(*warnings.pop())
            if self._fork():
                self._begin_executor(descriptor, permits)
                return
            close(descriptor)
            close(permits)

    def exit_executor(self) -> NoReturn:
        """Exit as Python does, but without unloading the modules, which would copy most of the shared pages."""
        vars(threading)["_shutdown"]()  # joins the threads and stops their pools, as `multiprocessing` does
        atexit._run_exitfuncs()  # noqa: SLF001
        _flush(self._files + _find_files())
        os._exit(0)

    def _prepare(self, app: Dibs) -> list[tuple[str, str]]:
        """Inspect what the import has left, and return the warnings for a fork. The broker is closed already."""
        sharing.close_django_connections()
        if "asyncio" in sys.modules:
            import dibs.worker.executor.pools.asyncio_pool  # noqa: F401, PLC0415  # pyright: ignore[reportUnusedImport]
        gc.unfreeze()  # or objects that the app has frozen would not be listed
        gc.collect()  # closes the connections that nothing refers to
        objects = gc.get_objects()
        self._files = _find_files()
        self._log_handlers = sharing.find_log_handlers(objects)
        self._databases = sharing.find_sqlite_files(objects)
        others = [thread.name for thread in threading.enumerate() if thread is not threading.current_thread()]
        self._generators, reseeded = self._seeds.inspect(objects, OwnCode(app))
        found = {
            _THREADS: sorted(name for name in others if not name.startswith("dibs-")),  # those start again on demand
            _LOCKS: sharing.name_objects(sharing.find_instances(objects, "multiprocessing.synchronize", "SemLock")),
            _RESEEDED: reseeded,
        }
        gc.freeze()  # a collection writes to each object that it visits, which would copy the shared pages
        return [(text, ",".join(names)) for text, names in found.items() if names]

    def _may_fork(self, channels: set[str]) -> bool:
        """Tell whether executors would share nothing, or else warn that each imports the app itself."""
        connections = "; ".join(sorted(self._databases | channels))
        if not connections and not self._generators:
            return True
        self._link.warn(*((_CONNECTIONS, connections) if connections else (_SEEDED, ",".join(self._generators))))
        return False

    def _become_executor(self, descriptor: int, permits: int) -> None:
        """Continue as the requested executor, on the template's own link."""
        gc.unfreeze()
        rename_process(self._executor_name)
        _answer(descriptor, NO_FORK)
        close(descriptor)
        close(permits)
        self._link.set_up()

    def _begin_executor(self, descriptor: int, permits: int) -> None:
        """Give a forked executor its own state and its own link."""
        self.is_forked = True
        self._seeds.renew()
        self._descriptors.separate_positions()
        _answer(descriptor, PID.pack(os.getpid()))
        # The link needs the original `poll`, as without a template. gevent's works only on its own thread.
        names: Any = vars(select)
        patched, names["poll"] = names.get("poll", self._poll), self._poll
        self._link.connect(descriptor, permits)
        names["poll"] = patched
        self._link.set_up()

    def _fork(self) -> bool:
        """Fork an executor, and return whether this is it."""
        _flush(self._files)  # or each executor would write the rest again
        with keeping_stop_handlers():
            try:
                return fork_sibling(self._executor_name)
            except OSError as error:
                self._link.warn(_NOT_FORKED, str(error))
                return False


def _answer(descriptor: int, answer: bytes) -> None:
    with suppress(ConnectionError):  # the supervisor is gone, which the next read notices
        os.write(descriptor, answer)


def _find_files() -> list[Any]:
    """Return the buffered files among the objects that are not frozen."""
    # `isinstance` would evaluate lazy objects, such as Django's.
    return [each for each in gc.get_objects() if issubclass(type(each), _BUFFERED)]


def _flush(files: list[Any]) -> None:
    for file in (sys.stdout, sys.stderr, *files):
        with suppress(Exception):  # it is closed, or it is the app's own object, which may raise anything
            file.flush()
