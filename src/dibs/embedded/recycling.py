"""Tell whether a web server is replacing this process, or has started it as a replacement.

No server passes that to its hooks, so this reads the counters of gunicorn, uvicorn and uWSGI.
"""

from __future__ import annotations

import signal
import sys
import traceback
from contextlib import suppress
from typing import Any


def is_replacement() -> bool:
    """Return True if gunicorn has started this process after its boot. An error here would stop the whole server."""
    with suppress(AttributeError, LookupError):  # another server or version
        worker = _find_gunicorn_worker()
        return bool(worker.age > worker.cfg.workers)
    return False


def is_recycled() -> bool:
    """Return True if this process has served its last request, and its parent starts another when it exits."""
    server: Any = getattr(signal.getsignal(signal.SIGTERM), "__self__", None)
    with suppress(AttributeError, LookupError, TypeError, ValueError):  # with another version, leaving waits
        if type(server).__module__.startswith("uvicorn."):  # also inside gunicorn, which then counts no requests
            return _is_uvicorn_recycled(server)
        if worker := _find_gunicorn_worker():
            return bool(worker.nr >= worker.max_requests)
        if uwsgi := sys.modules.get("uwsgi"):
            return _is_uwsgi_recycled(uwsgi)
    return False


def _is_uvicorn_recycled(server: Any) -> bool:
    limit = server.config.limit_max_requests
    # Without a parent, the whole service ends, and a container's end would kill the jobs.
    has_parent = server.config.workers > 1 or "gunicorn.arbiter" in sys.modules
    return has_parent and limit is not None and server.server_state.total_requests >= limit


def _find_gunicorn_worker() -> Any:
    for top in sys._current_frames().values():  # noqa: SLF001 -- documented
        for frame, _ in traceback.walk_stack(top):
            if frame.f_code.co_name == "spawn_worker" and frame.f_globals.get("__name__") == "gunicorn.arbiter":
                return frame.f_locals["worker"]
    return None


def _is_uwsgi_recycled(uwsgi: Any) -> bool:
    limit = int(uwsgi.opt.get("max-requests", 0))
    return bool(0 < limit <= uwsgi.workers()[uwsgi.worker_id() - 1]["delta_requests"])
