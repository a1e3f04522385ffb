"""The module that executors and commands import: `dibs.django.worker:ALIAS@SETTINGS` sets up Django.

Without `@SETTINGS`, `DJANGO_SETTINGS_MODULE` names the settings. A further `@CLASS` is that of django-configurations.
Django is imported after the module path is set.
"""

import json
import logging
import os
import sys
import traceback
from importlib import import_module
from urllib.parse import unquote

lazy from django.conf import settings
lazy from django.core.exceptions import ImproperlyConfigured
lazy from django.db import connections

from dibs import AppNotFound, Dibs, UsageError
from dibs.worker.django_advice import advise_preparation
lazy from dibs.django.discovery import failures, import_views, is_foreign
lazy from dibs.django.registry import app_for

log = logging.getLogger("dibs.worker")

#: From `manage.py dibs`, as JSON: its module `path`, and the `queues` of `-q`.
LAUNCH_VARIABLE = "_DIBS_DJANGO"


def __getattr__(name: str) -> Dibs:
    if name.startswith("_"):
        raise AttributeError(name)
    alias, _, settings = name.partition("@")
    module, _, settings_class = settings.partition("@")
    if module:
        os.environ["DJANGO_SETTINGS_MODULE"] = module
    launch = json.loads(os.environ.pop(LAUNCH_VARIABLE, "{}"))
    sys.path[:] = launch.get("path", sys.path)
    try:
        if settings_class:
            os.environ["DJANGO_CONFIGURATION"] = settings_class
            import_module("configurations.importer").install()
        import_module("django").setup()
    except Exception as error:
        trace = traceback.format_exc().rstrip()
        raise AppNotFound(f"Django cannot be set up:\n{trace}{_advise(error)}") from error
    return _load(unquote(alias), launch.get("queues", []))


def _load(alias: str, queues: list[str]) -> Dibs:
    try:
        app = app_for(alias)
    except ImproperlyConfigured as error:
        raise AppNotFound(str(error)) from None
    if app.config.problem is not None:
        raise AppNotFound(app.config.problem)
    if not app.config.queues:
        app.add_queues(name for name in queues if not app.accepts_queue(name))
    _import_views()
    app.on_start(_require_tasks)  # only a worker needs them; the other commands must work during an outage
    app.on_start(app.close_schedules)
    return app


def _import_views() -> None:
    """Register the tasks that the web server imports through its URLs, with their schedules."""
    if isinstance(error := import_views(), UsageError):  # a refused schedule must not just stop ticking
        failures[settings.ROOT_URLCONF] = error
    elif error:
        log.warning("URLs cannot be imported module=%s error=%s", settings.ROOT_URLCONF, type(error).__name__)
    connections.close_all()  # jobs may run on other threads


def _require_tasks() -> None:
    for name, error in failures.items():
        if isinstance(error, UsageError) or not is_foreign(name):
            raise AppNotFound(f"{name} cannot be imported.{_advise(error)}") from error
        log.warning("tasks module cannot be imported module=%s error=%s", name, type(error).__name__)


def _advise(error: BaseException) -> str:
    return "" if isinstance(error, SyntaxError | UsageError) else f"\n{advise_preparation()}"
