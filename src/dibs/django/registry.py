"""The one app of each alias in this process. Django creates a backend per thread, and they all share it."""

from __future__ import annotations

from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed
from django.dispatch import receiver

from dibs.django.application import DjangoApp
from dibs.django.config import HAS_TASKS, entries

_apps: dict[str, DjangoApp] = {}


def app_for(alias: str) -> DjangoApp:
    """Return the app of an alias. See `dibs.django.get_app`."""
    return _apps.get(alias) or _apps.setdefault(alias, _create(alias))


def _create(alias: str) -> DjangoApp:
    if alias not in entries():
        raise ImproperlyConfigured(f"TASKS has no backend {alias!r}; it has: {', '.join(entries())}.")
    if not HAS_TASKS:
        return DjangoApp(alias)
    from dibs.django.adapter import TasksApp  # noqa: PLC0415 -- needs Django 6

    return TasksApp(alias)


@receiver(setting_changed)
def _reconfigure(setting: str, **_: object) -> None:
    if setting == "TASKS":
        for app in list(_apps.values()):
            app.reconfigure()
