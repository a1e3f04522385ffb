"""Advice for a Django project whose code is loaded without `manage.py`, or without what that file prepares.

This module never imports Django. What it finds only improves a message, and decides nothing.
"""

import logging
import os
import sys
from contextlib import suppress
from pathlib import Path

from dibs.text.commands import is_under_manage

log = logging.getLogger("dibs.worker")

USE_MANAGE = "In a Django project, run each command through manage.py and name no app: python manage.py dibs worker"


def lacks_manage() -> bool:
    """Tell whether this command runs in a Django project, but not through `manage.py dibs`."""
    if is_under_manage():
        return False
    with suppress(OSError):
        return bool(os.environ.get("DJANGO_SETTINGS_MODULE")) or b"django" in Path("manage.py").read_bytes().lower()
    return False


def is_setup_error(error: BaseException | None) -> bool:
    """Tell whether this is one of Django's errors for code that runs before `django.setup()`."""
    kind = type(error)
    return kind.__module__ == "django.core.exceptions" and kind.__name__ in {
        "AppRegistryNotReady",
        "ImproperlyConfigured",
    }


def lacks_setup(app: object) -> bool:
    """Tell whether this is the app of `dibs.django`, and `django.setup()` has not run."""
    return type(app).__module__.startswith("dibs.django.") and not sys.modules["django.apps"].apps.ready


def advise_preparation() -> str:
    """Return where to put a line of `manage.py`, so that every process of the project runs it."""
    package, dot, _ = os.environ.get("DJANGO_SETTINGS_MODULE", "settings").partition(".")
    # Otherwise gevent touches Django's lazy settings during their own import, which hangs.
    gevent = " There, gevent's patch_all() needs thread=False." * ("gevent" in sys.modules)
    return (
        "dibs loads the project in new processes, which do not run manage.py or wsgi.py. If those prepare something, "
        f"such as pymysql.install_as_MySQLdb(), move it to the top of {package}{'/__init__' * bool(dot)}.py."
        f"{gevent}"
    )


def log_missing_setup(error: BaseException) -> None:
    """Log the fix if a job may have failed because its executor has not run `manage.py`."""
    if is_under_manage():
        if isinstance(error, ModuleNotFoundError) or isinstance(error.__cause__, ModuleNotFoundError):
            log.warning("a job cannot find a module. %s", advise_preparation())
    elif is_setup_error(error) and type(error).__name__ == "AppRegistryNotReady":
        log.warning("Django is not set up. %s", USE_MANAGE)
