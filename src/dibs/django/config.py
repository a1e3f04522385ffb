"""Reads a backend's entry in the `TASKS` setting. A mistake becomes a message for the system checks."""

import dataclasses
import os
import sys
import traceback
from collections.abc import Mapping
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from django.apps import apps
from django.conf import settings
from django.utils.module_loading import import_string

from dibs import BadOption, Dibs, TaskOptions, UsageError
from dibs.brokers.url import advise_conversion, relative_to, scheme_of
from dibs.client.connection import url_from_environment
from dibs.django.databases import url_of
from dibs.model.names import is_family
from dibs.model.passwords import sealed
from dibs.text.spelling import did_you_mean

#: False before Django 6.
HAS_TASKS = find_spec("django.tasks") is not None
#: Whether the package `django-tasks` is the only reader of `TASKS` besides dibs.
HAS_BACKPORT = not HAS_TASKS and find_spec("django_tasks") is not None
MEMORY = "memory://"

_APP_OPTIONS = {
    "namespace": str,
    "handover_timeout": float,
    "declare": bool,
    "unknown_task_limit": float,
    "keep_dead": object,
}
#: With `database`, these stand for the options of a PostgreSQL URL.
_URL_OPTIONS = {"schema": str, "notify": bool, "pooler": bool}
_TYPES = {**_APP_OPTIONS, **_URL_OPTIONS, "url": str, "database": str}
_TASK_OPTIONS = TaskOptions.__optional_keys__ - {"queue", "priority"}
_OPTIONS = {*_TYPES, *_TASK_OPTIONS, "on_commit"}


@dataclasses.dataclass(frozen=True, kw_only=True)
class Config:
    """The checked settings of one backend."""

    url: str = dataclasses.field(default=MEMORY, repr=False)
    #: The name of the setting or variable that chooses the broker.
    url_setting: str = "DIBS_URL"
    #: The keyword arguments of `Dibs`.
    arguments: dict[str, Any] = dataclasses.field(default_factory=dict)
    #: Empty allows every queue.
    queues: frozenset[str] = frozenset()
    #: Whether a write waits for the transactions of every database.
    waits: bool = True
    #: The alias that the option `database` or `on_commit` names.
    database: str | None = None
    #: Whether the jobs are stored in that database.
    is_shared: bool = False
    #: Why the settings are unusable. The other fields then have their defaults.
    problem: str | None = None


@sealed
def read_config(alias: str) -> Config:
    """Return the settings of an alias. If it has no dibs backend, the defaults apply."""
    entry = entries()[alias] if is_dibs(alias) else {}
    try:
        if not isinstance(getattr(settings, "TASKS", {}), Mapping):
            raise BadOption("TASKS must be a dict.")
        if unknown := entry.keys() - {"BACKEND", "QUEUES", "OPTIONS"}:
            raise BadOption(f"Unknown key {unknown.pop()!r}. The keys are BACKEND, QUEUES and OPTIONS.")
        return _read(alias, _read_queues(entry.get("QUEUES", ["default"])), _read_options(entry.get("OPTIONS", {})))
    except UsageError as error:
        return Config(problem=f"TASKS[{alias!r}]: {error}")


def _read(alias: str, queues: frozenset[str], options: Mapping[str, Any]) -> Config:
    defaults = {name: options[name] for name in _TASK_OPTIONS & options.keys()}
    arguments: dict[str, Any] = {
        "namespace": "" if alias == "default" else alias,
        "defaults": {"retries": 0, "queue": main_queue(queues), **defaults},
        **{name: options[name] for name in _APP_OPTIONS.keys() & options.keys()},
    }
    database = options.get("database") or options.get("on_commit") or None
    if database is True:
        database = "default"
    if database is not None and database not in list(settings.DATABASES):
        raise BadOption(f"'database' or 'on_commit' names {database!r}, which is not in DATABASES.")
    is_shared = bool(options.get("database"))
    if is_shared and (options.get("url") or options.get("on_commit")):
        raise BadOption("'database' stores jobs in Django's own transaction. Remove 'url' and 'on_commit'.")
    if not is_shared and (misplaced := _URL_OPTIONS.keys() & options.keys()):
        raise BadOption(f"The option {min(misplaced)!r} needs 'database'. Otherwise make it an option of the URL.")
    url = _shared_url(options) if is_shared else _own_url(options.get("url"))
    app = Dibs(url, **arguments)  # checks the values, and connects to nothing
    for queue in queues:
        app.queue(queue)
    setting = _url_setting(alias, options, url)
    return Config(
        url=url,
        url_setting=setting,
        arguments=arguments,
        queues=queues,
        waits=bool(options.get("on_commit", True)),
        database=database,
        is_shared=is_shared,
    )


def _url_setting(alias: str, options: Mapping[str, Any], url: str) -> str:
    if database := options.get("database"):
        return f"DATABASES[{database!r}]" + "['NAME']" * scheme_of(url).is_file
    if "url" not in options and "DIBS_URL" in os.environ:
        return "DIBS_URL"
    return f"TASKS[{alias!r}]['OPTIONS']['url']"


def _read_queues(queues: object) -> frozenset[str]:
    if not isinstance(queues, list | tuple | set | frozenset) or not all(isinstance(each, str) for each in queues):
        raise BadOption("QUEUES must be a list of names, as in ['default', 'mail'].")
    return frozenset(queues)


def _read_options(options: object) -> dict[str, Any]:
    if not isinstance(options, Mapping):
        raise BadOption("OPTIONS must be a dict.")
    for name, value in options.items():
        if name not in _OPTIONS:
            hint = did_you_mean(str(name), _OPTIONS) or f" The options are: {', '.join(sorted(_OPTIONS))}."
            raise BadOption(f"Unknown option {name!r}.{hint}")
        kind = _TYPES.get(name, object)
        if value is not None and not isinstance(value, (int, float) if kind is float else kind):
            fix = f" {advise_conversion(value)}" * (name == "url")
            raise BadOption(f"The option {name!r} must be a {kind.__name__}, not {type(value).__name__}.{fix}")
        if name in {"url", "database"} and isinstance(value, str) and not value.strip():
            raise BadOption(f"The option {name!r} is empty. Give it a value, or None for the default broker.")
    return {name: value for name, value in options.items() if value is not None}


def _own_url(given: str | None) -> str:
    named = (given or "").strip() or url_from_environment()
    folder = Path(getattr(settings, "BASE_DIR", None) or project_directory()).absolute()
    return relative_to(named or "sqlite:///dibs.db", bytes(folder))


def _shared_url(options: Mapping[str, Any]) -> str:
    if is_test_run():
        return MEMORY
    own = {name: options[name] for name in _URL_OPTIONS if name in options}
    written = {name: str({True: "on", False: "off"}.get(value, value)) for name, value in own.items()}
    return url_of(options["database"], settings.DATABASES[options["database"]], written)


def main_queue(queues: frozenset[str]) -> str:
    """Return the queue for the tasks that name none."""
    return (
        "default" if "default" in queues else min((name for name in queues if not is_family(name)), default="default")
    )


def entries() -> dict[str, Mapping[str, Any]]:
    """Return the entries of `TASKS` by alias. The default alias always exists."""
    tasks = getattr(settings, "TASKS", None)
    given = tasks.items() if isinstance(tasks, Mapping) else ()
    return {"default": {}, **{alias: entry for alias, entry in given if isinstance(entry, Mapping)}}


def is_dibs(alias: str) -> bool:
    """Tell whether an alias uses `DibsBackend` or a subclass. On Django 5.2, the entry may omit the backend."""
    if (entry := entries().get(alias)) is None:
        return False
    if "BACKEND" not in entry:
        return not HAS_TASKS
    path = str(entry["BACKEND"])
    try:
        return path.startswith("dibs.") or any(base.__name__ == "DibsBackend" for base in import_string(path).__mro__)
    except ImportError, AttributeError:  # Django reports it
        return False


def settings_module() -> str:
    """Return the name of the settings module, or "" after `settings.configure()`."""
    return getattr(settings, "SETTINGS_MODULE", None) or os.environ.get("DJANGO_SETTINGS_MODULE", "")


def settings_class() -> str:
    """Return the class from which django-configurations has loaded the settings, or "" if it has not."""
    name = os.environ.get("DJANGO_CONFIGURATION", "")
    return name if name and getattr(settings, "CONFIGURATION", None) == f"{settings_module()}.{name}" else ""


def are_settings_loading() -> bool:
    """Tell whether the settings module is the caller, so that reading the settings would give a part of them."""
    names = {"django.conf", os.environ.get("DJANGO_SETTINGS_MODULE", "django.conf")}
    frames = traceback.walk_stack(None)
    return not apps.loading and any(frame.f_globals.get("__name__") in names for frame, _ in frames)


def project_directory() -> Path:
    """Return the directory from which the settings are imported, which usually contains `manage.py`."""
    name = settings_module()
    if (file := getattr(sys.modules.get(name), "__file__", None)) is None:
        return Path.cwd()
    path = Path(file).absolute()
    return path.parents[name.count(".") + (path.stem == "__init__")]


def is_test_run() -> bool:
    """Tell whether this process runs tests, or is about to.

    `mail.outbox` does not prove that: the in-memory mail backend creates it on a staging server too.
    """
    return (
        hasattr(getattr(sys.modules.get("django.test.utils"), "_TestState", None), "saved_data")
        or _is_test_runner()
        or (sys.argv[1:2] == ["test"] and sys.argv[0].endswith(("manage.py", "django-admin", "django/__main__.py")))
    )


def _is_test_runner() -> bool:
    """Tell whether this process is pytest or `python -m unittest`.

    Production code may import pytest, and a server that a test starts inherits its variables, so both must hold.
    """
    if "pytest" in sys.modules and ("PYTEST_VERSION" in os.environ or "PYTEST_CURRENT_TEST" in os.environ):
        return True
    main = getattr(sys.modules.get("__main__"), "__spec__", None)
    return "pytest_django.plugin" in sys.modules or (main is not None and main.name == "unittest.__main__")
