"""Experiments by which a template finds out what is safe. Each runs in a process of its own, which runs no job.

As a program, `python -m dibs.worker.executor.preload.experiments DESCRIPTOR SETUP`, this module imports the app and
exits.
"""

import gc
import json
import os
import sys
import time
import traceback
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
lazy import asyncio

from dibs.app import Dibs
from dibs.execution.lifespan import Lifespan, finish
from dibs.model.url import mask
from dibs.system.experiments import answer_experiment, start_program, try_in_fork
from dibs.system.inheritance import sever
from dibs.worker.executor.executor import find_async
from dibs.worker.executor.preload.sharing import find_sqlite_files
from dibs.worker.frames import Setup
from dibs.worker.loading import load_app

#: An import that waits for a lock never ends. An experiment may take this many times as long as the first import, and
#: this many seconds more.
_SLOWER, _SLACK = 3, 10.0
#: Seconds for the start hooks.
_HOOKS_TIMEOUT = 60.0


class SecondImport:
    """Create it before the app is imported, which may change the environment."""

    def __init__(self, setup: Setup) -> None:
        self._setup = json.dumps([setup.app, setup.imports, [*map(os.fsdecode, setup.path)]])
        self._environment = dict(os.environ)
        self._directory = os.curdir
        with suppress(FileNotFoundError):  # the import reports that
            self._directory = os.path.realpath(os.curdir)
        self._began = time.monotonic()
        self._timeout = _SLACK

    def note_end_of_first(self) -> None:
        """Derive the time limit from the import that has just ended."""
        self._timeout += _SLOWER * (time.monotonic() - self._began)

    def find_error(self) -> str:
        """Import the app in a new program, and return why that fails, or ""."""

        def start(descriptor: int) -> None:
            os.chdir(self._directory)
            start_program([sys.executable, "-P", "-m", __name__, str(descriptor), self._setup], self._environment)

        return try_in_fork(start, self._timeout)


def try_hooks(app: Dibs, channels: Mapping[int, str], databases: Collection[int]) -> str:
    """Run the start hooks in a fork. Return their error, or the connections that they neither close nor drop.

    `channels` has a description by descriptor, and `databases` has the ids of SQLite's connections. The stop hooks
    do not run, because they may remove what the import has made.
    """
    lifespan, left = Lifespan(*app.hooks), set[str]()

    async def run_hooks(find_open: Callable[[], list[int]]) -> None:
        gc.unfreeze()
        owned = _find_owned()
        gc.freeze()
        await lifespan.start()
        inherited = set(databases).difference(map(id, gc.get_objects()))  # a new object may get a freed one's id
        gc.unfreeze()
        gc.collect()  # a pool that a hook has dropped may be part of a cycle
        dropped = owned - _find_owned()  # psycopg does not close a connection that it has inherited
        left.update(channels[descriptor] for descriptor in find_open() if descriptor not in dropped)
        left.update(find_sqlite_files([each for each in gc.get_objects() if id(each) in inherited]).values())

    def run() -> str:
        hooks = run_hooks(sever(channels))
        if find_async(app, lifespan) is None:
            finish(hooks)
        else:
            asyncio.new_event_loop().run_until_complete(hooks)
        return "; ".join(sorted(left))

    return try_in_fork(lambda descriptor: _answer(descriptor, run), _HOOKS_TIMEOUT)


def _find_owned() -> set[int]:
    """Return the descriptors that an object names as its `fileno`."""
    owned: set[int] = set()
    for each in gc.get_objects():
        with suppress(Exception):  # it is closed, or it is the app's own object, which may raise anything
            if hasattr(type(each), "fileno"):
                owned.add(each.fileno())
    return owned


def _answer(descriptor: int, experiment: Callable[[], str]) -> None:
    try:
        answer = experiment()
    except BaseException as error:  # noqa: BLE001 -- the app's code may raise anything
        answer = "".join(traceback.format_exception_only(error)).strip().rpartition("\n")[2]
    answer_experiment(descriptor, mask(answer))


def _import(app: str, imports: list[str], path: list[str]) -> str:
    sys.path[:] = path or sys.path
    load_app(app, imports)
    return ""


if __name__ == "__main__":
    _answer(int(sys.argv[1]), lambda: _import(*json.loads(sys.argv[2])))
