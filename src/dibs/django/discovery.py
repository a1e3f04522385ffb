"""Imports the project's tasks: all `tasks` modules at startup, and other modules when a job names them."""

import pkgutil
import re
import traceback
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path

from django.apps import apps
from django.conf import settings
from django.utils.module_loading import module_has_submodule

from dibs import BadTask
from dibs.django.config import settings_module

OUR_IMPORT = rb"(?m)^\s*(from|import) +(dibs\b|django\.tasks\b|django import .*\btasks\b)"
TESTS = r"tests?$|test_|conftest$"

#: The error of each `tasks` module that could not be imported.
failures: dict[str, BaseException] = {}


def discover() -> None:
    """Import the `tasks` modules."""
    for name in tasks_modules():
        _import_tree(name)


def tasks_modules() -> Iterator[str]:
    """Yield the name of `tasks` in each installed app and in the package of the settings."""
    for package in project_packages():
        if module_has_submodule(import_module(package), "tasks"):
            yield f"{package}.tasks"


def project_packages() -> list[str]:
    """Return the installed apps and the package of the settings."""
    packages = [config.name for config in apps.get_app_configs()] + [settings_module().partition(".")[0]]
    return [package for package in dict.fromkeys(packages) if package]


def import_views() -> Exception | None:
    """Register the tasks that the web server imports through its URLs. Return the error if that fails."""
    if name := getattr(settings, "ROOT_URLCONF", None):
        try:
            import_module(name)
        except Exception as error:  # noqa: BLE001 -- a broken view must not stop the other tasks
            return error
    return None


def _import_tree(name: str) -> None:
    try:
        module = import_module(name)
    except (Exception, SystemExit) as error:  # noqa: BLE001 -- the system checks and the worker report it
        failures[name] = error
        return
    for found in pkgutil.iter_modules(vars(module).get("__path__", ())):
        if not re.match(f"_|{TESTS}", found.name):
            _import_tree(f"{name}.{found.name}")


def is_foreign(name: str) -> bool:
    """Tell whether a failed module belongs to another library, such as Celery: it imports neither task API."""
    with suppress(OSError):
        if (spec := find_spec(name)) and spec.origin:
            file = Path(spec.origin)
            files = file.parent.rglob("*.py") if spec.submodule_search_locations else [file]
            return not any(re.search(OUR_IMPORT, each.read_bytes()) for each in files)
    return False


@contextmanager
def repeat_failure() -> Iterator[None]:
    """Raise a failed module's first error if it is imported again and finds that its task names are taken."""
    try:
        yield
    except BadTask:
        for frame, _ in traceback.walk_stack(None):
            if error := failures.get(frame.f_globals.get("__name__", "")):
                raise error from None
        raise


def import_by_name(name: str) -> object:
    """Return the object that a task's name refers to, or None.

    The sender of a message chooses the name, so only the modules of installed apps are imported.
    """
    config = apps.get_containing_app_config(name)
    if config is None or config.name.partition(".")[0] in {"dibs", "django"}:
        return None
    found: object = config.module
    path = config.name
    for part in name.removeprefix(path).split(".")[1:]:
        if not part.isidentifier() or part.startswith("__"):
            return None
        is_package = getattr(found, "__name__", None) == path and module_has_submodule(found, part)
        path += f".{part}"
        found = import_module(path) if is_package and path != name else getattr(found, part, None)
    return found
