"""Finds the module name of a Python file, so that a script and its worker give its tasks the same names."""

from __future__ import annotations

import os.path
import sys
from collections.abc import Iterable, Mapping
from typing import Any

#: What a program's main module is called: in itself, and in a child that `multiprocessing` spawned.
MAIN = ("__main__", "__mp_main__")


def find_module(file: str) -> tuple[str, str]:
    """Return the folder from which to import a file, and its module name.

    A file in a package is imported as part of it, unless the package is the working directory.
    """
    folder, base = os.path.split(os.path.abspath(file))
    name = os.path.splitext(base)[0]
    while (package := os.path.basename(folder)) and os.path.exists(os.path.join(folder, "__init__.py")):
        if os.path.samefile(folder, os.curdir):
            break
        folder = os.path.dirname(folder)
        name = f"{package}.{name}"
    return folder, name.removesuffix(".__init__")


def name_program(variables: Mapping[str, Any]) -> str:
    """Return the name under which other processes import the program with these global variables."""
    if (spec := variables.get("__spec__")) is not None:
        return str(spec.name)  # python -m package.module
    file: str | None = variables.get("__file__")
    return find_module(file)[1] if file else "__main__"


def find_app(app: object, modules: Iterable[str]) -> str:
    """Return the argument of `dibs worker` for an app in one of these modules or in the program, or a placeholder."""
    for module in dict.fromkeys((*modules, "__main__")):
        variables = dict(getattr(sys.modules.get(module), "__dict__", {}))
        file = variables.get("__file__") or ""
        name = next((name for name, value in variables.items() if value is app), None)
        if name is None or not os.path.isfile(file):
            continue
        # A worker looks in its working directory, but not in the directory of the producer's script.
        if find_module(file)[0] == sys.path[0] != os.getcwd():
            return f"{os.path.relpath(file)}:{name}"
        return f"{name_program(variables) if module in MAIN else module}:{name}"
    return "MODULE:APP"
