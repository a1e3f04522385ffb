"""Tell whether a web server is replacing this process, or has started it as a replacement.

No server passes that to its hooks, so this reads the state of gunicorn, uvicorn and uWSGI.
"""

import signal
import sys
from contextlib import suppress
from typing import Any

from dibs.system.signals import is_stop_blocked
from dibs.system.thread_stacks import calls, innermost_frames


def is_replacement() -> bool:
    """Return True if a server has started this process after its boot. An error here would stop the whole server."""
    with suppress(AttributeError, LookupError, ValueError):  # another server or version
        if worker := _find_gunicorn_worker():
            return bool(worker.age > worker.cfg.workers)
        if server := _find_uvicorn_server():  # its processes are named SpawnProcess-1, SpawnProcess-2, and so on
            name = sys.modules["multiprocessing"].current_process().name
            return bool(1 < server.config.workers < int(name.rpartition("-")[2]))
    return False


def is_recycled() -> bool:
    """Return True if this process has served its last request, and its parent waits to start another."""
    with suppress(AttributeError, LookupError, TypeError, ValueError):  # with another version, leaving waits
        if server := _find_uvicorn_server():  # also inside gunicorn, which then counts no requests
            return _is_uvicorn_recycled(server)
        if worker := _find_gunicorn_worker():
            return bool(worker.nr >= worker.max_requests)
        if uwsgi := sys.modules.get("uwsgi"):
            return _is_uwsgi_recycled(uwsgi)
    return False


def _find_uvicorn_server() -> Any:
    server = getattr(signal.getsignal(signal.SIGTERM), "__self__", None)
    return server if type(server).__module__.startswith("uvicorn.") else None


def _is_uvicorn_recycled(server: Any) -> bool:
    limit = server.config.limit_max_requests
    # Without a parent, the whole service ends, and a container's end would kill the jobs.
    has_parent = server.config.workers > 1 or "gunicorn.arbiter" in sys.modules
    return has_parent and limit is not None and server.server_state.total_requests >= limit


def _find_gunicorn_worker() -> Any:
    for top in innermost_frames().values():
        for frame in reversed(calls(top)):
            if frame.f_code.co_name == "spawn_worker" and frame.f_globals.get("__name__") == "gunicorn.arbiter":
                return frame.f_locals["worker"]
    return None


def _is_uwsgi_recycled(uwsgi: Any) -> bool:
    limit = int(uwsgi.opt.get("max-requests", 0))
    worker = uwsgi.workers()[uwsgi.worker_id() - 1]
    # A stop ends the process inside a signal's handler, where that signal is blocked. Any other exit is a reload.
    is_stopping = is_stop_blocked()
    is_reloading = uwsgi.masterpid() and worker["status"] != "busy" and not is_stopping
    return bool(is_reloading or 0 < limit <= worker["delta_requests"])
