"""Finds the Python that starts an embedded worker, and the imports by which its executors get the host's app."""

import os
import sys
import traceback
from collections.abc import Collection
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import ModuleType

from dibs.errors import AppNotFound, UsageError
from dibs.functions.module import Origins, find_module, import_chain, name_program
from dibs.model.names import MAIN

#: Set for an embedded worker and all its descendants. The value is the host's script, if it has one.
_HOST_VARIABLE = "_DIBS_HOST"


def import_options(app: object, origins: Origins, import_path: object) -> dict[str, object]:
    """Return the worker options that import `app` with its tasks and hooks."""
    path = [str(Path(entry).absolute()) for entry in sys.path]
    if import_path is not None:
        return {"app": import_path, "path": [os.fsencode(entry) for entry in path]}
    chains = [chain for chain in origins.chains if chain]
    holder, variable = _find_variable(app, chains[0][:1] if chains else ())
    names = {module: _import_name(module) for module in (*map(_entry_point, chains), holder)}
    path += [find_module(_file(module))[0] for module in MAIN if names.get(module)]  # a script inside a package
    return {
        "app": f"{names[holder]}:{variable}",
        "imports": [name for name in names.values() if name],
        "path": [os.fsencode(entry) for entry in dict.fromkeys(path)],
    }


def _entry_point(chain: tuple[str, ...]) -> str:
    """Return the outermost module of a chain that is safe to import.

    That excludes a module whose import is starting this worker, and one with a special loader, such as a test.
    """
    unfinished = import_chain()[1:]
    for module in reversed(chain):
        if module not in unfinished and type(_variables(module).get("__loader__")) is SourceFileLoader:
            return module
    return chain[0]


def _find_variable(app: object, preferred: Collection[str]) -> tuple[str, str]:
    # The script comes last, because importing it runs its top-level code again.
    for module in sorted(sys.modules.copy(), key=lambda name: (name in MAIN, name not in preferred)):
        for variable, value in _variables(module).items():
            if value is app and _import_name(module):
                return module, variable
    raise AppNotFound(
        "app.worker() runs jobs in child processes, which must import the app. Create it at the top level of a .py "
        "file, not in a function, a REPL or a notebook: app = Dibs()"
    )


def _import_name(module: str) -> str | None:
    if module in MAIN:
        return name_program(_variables(module)) if _file(module).endswith(".py") else None
    return module if _variables(module).get("__spec__") else None


def _file(module: str) -> str:
    return str(_variables(module).get("__file__") or "")


def _variables(module: str) -> dict[str, object]:
    found = sys.modules.get(module)
    return vars(found).copy() if type(found) is ModuleType else {}  # touching a lazy module would import it


def worker_environment() -> dict[str, str]:
    """Return the environment of an embedded worker."""
    script = _file("__main__")
    return os.environ | {_HOST_VARIABLE: script and os.path.realpath(script)}


def may_start_worker() -> bool:
    """Return False inside a worker, and while a command of dibs imports the app.

    Raises:
        UsageError: an executor is importing the host's script and is about to run its `with` block again.
    """
    script = os.environ.get(_HOST_VARIABLE)
    for frame, line in traceback.walk_stack(sys._getframe()):  # noqa: SLF001 -- documented
        if frame.f_code.co_name == "<module>" and os.path.realpath(frame.f_code.co_filename) == script:
            raise UsageError(
                f"The worker imports {script} to find the app, which runs line {line} again. "
                'Move it under `if __name__ == "__main__":`.'
            )
        if frame.f_globals.get("__name__") == "dibs.worker.loading":
            return False
    return script is None and _import_name("__main__") != "dibs.worker.main"


def find_interpreter() -> tuple[str, dict[str, str]]:
    """Return the program, and the environment variables that it needs to import dibs.

    In a server that embeds Python, `sys.executable` is the server.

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
