"""Finds `dibs.db`, the broker of an app without a URL. It is in the directory from which the app is imported.

So every program that imports the app finds the same file, whatever its working directory.
"""

import os
import sys
from os.path import abspath, basename, dirname, exists, isdir, join, realpath, samefile

from dibs.errors import BadURL
from dibs.functions.module import find_module
from dibs.model.names import MAIN
from dibs.model.url import of_file
from dibs.text.commands import shell

_NAME = "dibs.db"
#: A new environment or a reinstallation would delete a file in these directories.
_INSTALLED = frozenset({"site-packages", "dist-packages"})


def find_home(module: str) -> str | None:
    """Return the directory from which a module was imported, or None if it has no file, as in a REPL."""
    variables = getattr(sys.modules.get(module), "__dict__", {})
    file, spec = variables.get("__file__"), variables.get("__spec__")
    if not file or file == "<stdin>":
        return None
    if spec is None and module in MAIN:
        return find_module(realpath(file))[0]
    name = module if spec is None else spec.name
    home: str = abspath(file)
    for _ in range(name.count(".") + 1 + ("__path__" in variables)):
        home = dirname(home)
    return home


def default_url(home: str | None) -> str:
    """Return the URL of the default file in `home`, or in the working directory if that is None.

    Raises:
        BadURL: `home` is not a place for jobs, or the working directory has another such file.
    """
    if home is None:
        return of_file(abspath(_NAME))
    if basename(home) in _INSTALLED or home == dirname(os.__file__) or not isdir(home):
        raise BadURL(
            f"The app names no broker, and is installed in {home}, which is not a place for jobs. "
            f"Give all its programs the same one: DIBS_URL={shell(default_url(None))}"
        )
    file = join(home, _NAME)
    if exists(_NAME) and not (exists(file) and samefile(file, _NAME)):
        raise BadURL(
            f"The app's default database is {file}, but the working directory has another, {abspath(_NAME)}, whose "
            "jobs would never run. Delete that one if you need none of them, or give it to all programs of the "
            f"app: DIBS_URL={shell(default_url(None))}"
        )
    return of_file(file)
