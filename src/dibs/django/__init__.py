"""dibs for Django: a backend for `django.tasks`, `manage.py dibs` and the dashboard. See docs/web/django.md.

With few exceptions, the package uses only the public API of dibs. Its names load on demand: Django imports it before
the settings are usable, and Django 5.2 has no `django.tasks`.

Begin with `application.py`, the project's `Dibs`. `backend.py` enqueues a Django task, and `runs.py` runs it.
"""

from importlib import import_module
from typing import TYPE_CHECKING

lazy from django import db

from dibs import Dibs
from dibs.django.options import task_options
lazy from dibs.django.config import HAS_BACKPORT
lazy from dibs.django.databases import url_of
lazy from dibs.django.registry import app_for

if TYPE_CHECKING:
    from dibs.django.backend import DibsBackend

    #: The app of the default backend.
    app: Dibs

__all__ = ["DibsBackend", "app", "database_url", "get_app", "task_options"]


def get_app(alias: str = "default") -> Dibs:
    """Return the app of a backend in the `TASKS` setting. `dibs.django.app` is that of the default backend.

    Raises:
        ImproperlyConfigured: `TASKS` has no such alias.
    """
    return app_for(alias)


def database_url(alias: str = "default") -> str:
    """Return the URL of a broker in one of Django's databases. While tests run, that is the test database.

    Pass it to `app.use` to test with jobs that are stored there. dibs disconnects before Django drops the database.

    Raises:
        BadOption: the database is neither PostgreSQL nor an SQLite file.
    """
    return url_of(alias, db.connections[alias].settings_dict)


def __getattr__(name: str) -> object:
    if name == "app":
        return get_app()
    if name == "DibsBackend":
        return import_module("dibs.django.backport" if HAS_BACKPORT else "dibs.django.backend").DibsBackend
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
