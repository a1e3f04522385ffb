"""The context manager that `app.worker()` returns."""

import asyncio
import os
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import Future
from contextlib import contextmanager

import msgspec

from dibs.embedded.discovery import import_options, may_start_worker
from dibs.embedded.monitor import Monitor
from dibs.embedded.protocol import Launch
from dibs.errors import BadOption, UsageError
from dibs.functions.module import Origins
from dibs.model.passwords import sealed
from dibs.model.serialization.numpy_scalars import from_numpy
from dibs.process.threads import resolve, wrap_future


class EmbeddedWorker:
    """Runs a worker for the duration of a `with` or `async with` block."""

    @sealed
    def __init__(
        self,
        app: object,
        origins: Origins,
        tasks: Collection[str],
        /,
        *,
        is_sandboxed: Callable[[], bool],
        hook_names: Callable[[], list[str]],
        **options: object,
    ) -> None:
        self._app = app
        self._origins = origins
        self._tasks = tasks
        self._is_sandboxed = is_sandboxed
        self._hook_names = hook_names
        self._options = {name: from_numpy(value) for name, value in options.items()}
        self._monitor: Monitor | None = None
        for name, value in self._options.items():
            try:
                msgspec.json.encode(value)
            except TypeError:
                raise BadOption(f"app.worker(): {name} cannot be a {type(value).__name__}.") from None

    def __enter__(self) -> None:
        if monitor := self._start():
            with self._abort_on_error(monitor):
                monitor.wait_until_ready()

    def __exit__(self, *raised: object) -> None:
        if monitor := self._monitor:
            self._monitor = None
            with self._abort_on_error(monitor):
                monitor.stop()

    async def __aenter__(self) -> None:
        if monitor := self._start():
            with self._abort_on_error(monitor):
                await _in_default_executor(monitor.wait_until_ready)

    async def __aexit__(self, *raised: object) -> None:
        if monitor := self._monitor:
            self._monitor = None
            with self._abort_on_error(monitor):
                await _in_default_executor(monitor.stop)

    @sealed
    def _start(self) -> Monitor | None:
        if self._monitor is not None:
            raise UsageError("This worker is already running. Call app.worker() again for a second one.")
        if not self._is_sandboxed() and may_start_worker():
            options = self._options | import_options(self._app, self._origins, self._options["app"])
            self._monitor = Monitor(Launch(os.getpid(), options, tuple(self._tasks), tuple(self._hook_names())))
        return self._monitor

    @contextmanager
    def _abort_on_error(self, monitor: Monitor) -> Iterator[None]:
        """Leave no worker behind when a wait ends with an error, Ctrl-C or cancellation."""
        try:
            yield
        except BaseException:
            self._monitor = None
            monitor.abort()
            raise


async def _in_default_executor(wait: Callable[[], None]) -> None:
    """Do as `asyncio.to_thread`, also under gevent. `asyncio.run` waits for that thread, and so for the worker."""
    future: Future[None] = Future()
    asyncio.get_running_loop().run_in_executor(None, resolve, future, wait)
    await wrap_future(future)
