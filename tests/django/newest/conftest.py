"""The test project inside this process. It does not notice pytest, so it uses the configured broker."""

import sys
from contextlib import ExitStack, closing

import django
import pytest
from django.conf import settings
from django.tasks.signals import task_finished
from django.test import override_settings

from dibs.django import config, get_app
from tests.django.conftest import SOURCE

config._is_test_runner = lambda: False
sys.path.append(str(SOURCE))
BACKEND = {"BACKEND": "dibs.django.DibsBackend"}
settings.configure(
    INSTALLED_APPS=["shop", "billing", "dibs.django"],
    TASKS={"default": BACKEND | {"OPTIONS": {"url": "memory://"}}},
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    TIME_ZONE="Asia/Tokyo",
    LOGGING_CONFIG=None,
)
django.setup()


@pytest.fixture
def configure(monkeypatch):
    """Return a function that replaces the backends `default` and `other`, and returns the default app."""
    monkeypatch.setattr("dibs.django.registry._apps", {})
    with ExitStack() as stack:

        def configure(queues=("default", "mail"), **options):
            entry = BACKEND | {"QUEUES": queues, "OPTIONS": {"url": "memory://"} | options}
            stack.enter_context(override_settings(TASKS={"default": entry, "other": entry}))
            stack.callback(get_app("other").close)
            return stack.enter_context(closing(get_app()))

        yield configure


@pytest.fixture
def app(configure, world):
    return configure(url=world.url, namespace=getattr(world, "namespace", ""))


@pytest.fixture
def finished():
    """For each `task_finished`: the status that its receiver looks up, and the exception that is being handled."""
    seen = []

    def note(sender, task_result, **_):
        seen.append((task_result.task.get_backend().get_result(task_result.id).status, sys.exc_info()[0]))

    task_finished.connect(note)
    yield seen
    task_finished.disconnect(note)
