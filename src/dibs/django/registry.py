"""The one app of each alias in this process. Django creates a backend per thread, and they all share it."""

from django.core.signals import setting_changed
from django.dispatch import receiver

from dibs.django.application import DjangoApp
from dibs.django.config import HAS_TASKS, are_settings_loading
lazy from dibs.django.adapter import TasksApp

_apps: dict[str, DjangoApp] = {}


def app_for(alias: str) -> DjangoApp:
    """Return the app of an alias. See `dibs.django.get_app`."""
    app = _apps.get(alias) or _apps.setdefault(alias, _create(alias))
    if app.awaits_settings and not are_settings_loading():
        app.load_settings()
    return app


def all_apps() -> list[DjangoApp]:
    """Return the apps that exist. See `app_for`."""
    return [app_for(alias) for alias in list(_apps)]


def _create(alias: str) -> DjangoApp:
    if not HAS_TASKS:
        return DjangoApp(alias)
    return TasksApp(alias)


@receiver(setting_changed)
def _reconfigure(setting: str, **_: object) -> None:
    if setting == "TASKS":
        for app in list(_apps.values()):
            app.reconfigure()
