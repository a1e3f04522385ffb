"""`--reload`: restarts a worker when the code changes. For development."""

import logging
import os
import time
from pathlib import Path

from dibs.errors import AppNotFound, BadURL, UnknownQueue
from dibs.worker.options import WorkerOptions
from dibs.worker.supervisor.supervisor import Supervisor

log = logging.getLogger("dibs.worker")

#: Folders whose files are not the user's own code.
_FOREIGN = {"__pycache__", "node_modules", "site-packages", "venv"}
#: Seconds between two scans.
_INTERVAL = 0.5


def run_reloading(options: WorkerOptions) -> None:
    """Restart the worker after each change until it is stopped. After an error in the app, wait for a change."""
    while True:
        watch = FileWatcher(Path.cwd())
        supervisor = Supervisor(options, has_changed=watch.has_changed)
        try:
            supervisor.run()
        except (AppNotFound, BadURL, UnknownQueue) as error:  # the errors that a code change can fix
            log.error("the app can't be loaded; waiting for a change\n%s", error)
            if supervisor.is_to_restart:
                watch.wait()
        if not supervisor.is_to_restart:
            return


class FileWatcher:
    """Detects whether a `.py` file under a folder was changed, added or removed."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._seen = self._scan()
        self._scanned = time.monotonic()

    def has_changed(self) -> bool:
        """Return whether a file has changed since this watcher was created. Scan at most twice a second."""
        now = time.monotonic()
        if now - self._scanned < _INTERVAL:
            return False
        self._scanned = now
        return self._scan() != self._seen

    def wait(self) -> None:
        """Wait for a change."""
        while not self.has_changed():
            time.sleep(_INTERVAL)

    def _scan(self) -> dict[str, int]:
        times: dict[str, int] = {}
        for folder, folders, files in os.walk(self._folder):
            folders[:] = [name for name in folders if name not in _FOREIGN and not name.startswith(".")]
            for name in files:
                if name.endswith(".py"):
                    path = f"{folder}/{name}"
                    try:
                        times[path] = Path(path).stat().st_mtime_ns
                    except FileNotFoundError:
                        continue  # removed between the listing and the `stat`
        return times
