"""Imports the app in an executor, and pins the location of its database."""

from __future__ import annotations

import functools
import os
import sys
import threading
from contextlib import suppress

from dibs.app import Dibs
from dibs.brokers.url import scheme_of
from dibs.client.state import state_of
from dibs.current import IMPORT_WARNING
from dibs.errors import BadURL
from dibs.system.thread_stacks import calls, innermost_frames
from dibs.worker.django_advice import USE_MANAGE, lacks_setup
from dibs.worker.executor.ipc import SupervisorLink
from dibs.worker.frames import Setup
from dibs.worker.loading import load_app
from dibs.worker.other_apps import find_other_apps

#: The thread that imports. A coroutine enqueues on another one.
_MAIN_THREAD = threading.get_ident()
_ENQUEUES = (
    'a module enqueues a job each time an executor imports it; move the call under `if __name__ == "__main__":` at=%s'
)


def import_app(setup: Setup, link: SupervisorLink) -> Dibs:
    """Import the app and bind it to one broker, whatever directory or environment its jobs set later."""
    url = setup.url and absolute_url(Dibs(setup.url))  # the import may change the directory
    if setup.path:
        sys.path[:] = map(os.fsdecode, setup.path)
    warn = functools.cache(link.warn)
    is_importing = True
    # A thread that the module starts may keep a copy of the context, so resetting the variable is not enough.
    token = IMPORT_WARNING.set(lambda: warn(_ENQUEUES, _importing_line()) if is_importing else None)
    try:
        app = load_app(setup.app, setup.imports)
    finally:
        is_importing = False
        IMPORT_WARNING.reset(token)
    if lacks_setup(app):
        warn("Django is not set up, so this worker lacks its models and other tasks. %s", USE_MANAGE)
    for other in find_other_apps(app):
        if not other.is_intended:
            warn("this worker runs only one app. %s %s", other.describe(), other.fix)
    if not url and (warning := state_of(app).connection.describe_empty_variable()):
        warn("%s", warning)
    url = url or absolute_url(app)
    app.use(url, may_create=True)
    with suppress(BadURL):  # an app with a URL of its own does not read the variable
        if scheme_of(url).is_file and url == absolute_url(Dibs()):
            os.environ["DIBS_URL"] = url  # for other apps in this process, and for programs that tasks start
    return app


def absolute_url(app: Dibs) -> str:
    """Return the app's URL in a form that does not depend on the working directory."""
    return state_of(app).connection.absolute_url


def _importing_line() -> str:
    """Return the file and line of the top-level statement that is running."""
    for frame in reversed(calls(innermost_frames()[_MAIN_THREAD])):
        if frame.f_code.co_name == "<module>":
            return f"{frame.f_code.co_filename}:{frame.f_lineno}"
    return "unknown"
