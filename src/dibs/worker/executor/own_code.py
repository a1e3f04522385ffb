"""Distinguishes the app's own code from that of libraries.

A library is a part of Python, or an installed distribution that has none of the app's tasks.
"""

import functools
import os
import sys
from pathlib import Path
lazy from importlib.metadata import packages_distributions

from dibs.app import Dibs

_PYTHON = Path(os.__file__).parent
_INSTALLED = {"site-packages", "dist-packages"}


class OwnCode:
    """The code of one app."""

    def __init__(self, app: Dibs) -> None:
        self._packages: set[str] = set()
        #: The packages with tasks that are installed. Their distributions may have further packages.
        self._installed = frozenset[str]()
        for task in app.tasks.values():
            self.add(task.__module__)

    def add(self, module: str | None) -> None:
        """Count the package of a module that has a task."""
        self._packages.add((module or "").partition(".")[0])
        file = getattr(sys.modules.get(module or ""), "__file__", None)
        if file and (package := _find_installed_package(file)) and package != "dibs":
            self._installed |= {package}

    def has_name(self, name: str) -> bool:
        """Tell whether the name of a module or a logger belongs to a package that has tasks."""
        return name.partition(".")[0] in self._packages

    def has_file(self, path: str) -> bool:
        """Tell whether a source file is not a library's."""
        package = _find_installed_package(path)
        return package is None or package in self._packages or package in _find_siblings(self._installed)


@functools.cache
def _find_siblings(packages: frozenset[str]) -> frozenset[str]:
    """Return all packages of the distributions that have these."""
    if not packages:
        return packages
    distributions = packages_distributions()
    own = {name for package in packages for name in distributions.get(package, ())}
    return frozenset(package for package, names in distributions.items() if own.intersection(names))


@functools.lru_cache(4096)
def _find_installed_package(path: str) -> str | None:
    file = Path(path)
    for folder in file.parents:
        if folder.name in _INSTALLED or folder == _PYTHON or _is_target_of_installer(str(folder)):
            return file.relative_to(folder).parts[0].partition(".")[0]
    return None


@functools.lru_cache(4096)
def _is_target_of_installer(folder: str) -> bool:
    return folder in sys.path and any(Path(folder).glob("*.dist-info"))
