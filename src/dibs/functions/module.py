"""Finds the modules that a worker must import for an app, and their names.

A script and its worker must give its tasks the same names. An embedded worker repeats the imports that built the app.
"""

import os
import os.path
import sys
from collections.abc import Iterable, Mapping
from types import FrameType
from typing import Any

from dibs.model.names import MAIN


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


class Origins:
    """The import chains that created an app or registered something with it, oldest first.

    The modules of the tasks would not be enough: the order decides how hooks nest and whether a circular import
    works.
    """

    def __init__(self) -> None:
        self.chains: dict[tuple[str, ...], None] = {}

    def record(self) -> None:
        """Add the chain of the current call."""
        self.chains[import_chain()] = None

    @property
    def creator(self) -> str:
        """The module that created the app."""
        return next((chain[0] for chain in self.chains if chain), "")


def import_chain() -> tuple[str, ...]:
    """Return the module that called dibs, then the modules that are being imported, from the inside out."""
    chain: list[str] = []
    frame: FrameType | None = sys._getframe()  # noqa: SLF001 -- documented, and `inspect` is slow to import
    while frame is not None:
        if not chain or frame.f_code.co_name == "<module>":
            name = str(frame.f_globals.get("__name__"))
            # Further out, the main module is only the launcher, such as uvicorn.
            if not name.startswith("dibs.") and not (chain and name in MAIN):
                chain.append(name)
        frame = frame.f_back
    return tuple(chain)


def advise_renaming(app: str) -> str:
    """Return a warning if the module of this `module:app` or `file.py:app` is named like one of Python's, or ""."""
    place = app.rpartition(":")[0]
    name = place.rpartition(os.sep)[2].partition(".")[0]
    if name not in sys.stdlib_module_names:
        return ""
    return f"Python has its own module {name!r}, which can hide yours: rename yours, and use its new name below. "
