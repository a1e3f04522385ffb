"""Find the Python that starts an embedded worker. In a server that embeds Python, `sys.executable` is the server."""

from __future__ import annotations

import os
import sys
from pathlib import Path

from dibs.errors import UsageError


def find_interpreter() -> tuple[str, dict[str, str]]:
    """Return the program, and the environment variables that it needs to import dibs.

    Raises:
        UsageError: under uWSGI, the Python installation has no program.
    """
    is_uwsgi = "uwsgi" in sys.modules
    is_python = "python" in Path(sys.executable or "").name.lower()
    # uWSGI's `pythonpath` option adds to the module path of its own process only.
    path = {"PYTHONPATH": os.pathsep.join(str(Path(entry).absolute()) for entry in sys.path)} if is_uwsgi else {}
    if is_python:
        return sys.executable, path
    name = f"python{sys.version_info.major}.{sys.version_info.minor}"
    for prefix in (sys.prefix, sys.exec_prefix):
        if os.access(program := Path(prefix, "bin", name), os.X_OK):
            return str(program), path
    if is_uwsgi or not sys.executable:
        raise UsageError(
            f"app.worker() needs a Python program, but sys.executable is {sys.executable!r} and {sys.prefix} has no "
            f"bin/{name}. Set sys.executable to the Python of this environment."
        )
    return sys.executable, path
