"""The entry of `INSTALLED_APPS`."""

import logging
from contextlib import closing, suppress
from typing import Any

from django.apps import AppConfig
from django.core import checks
from django.core.management import CommandError
from django.db.models.signals import post_migrate

from dibs import DibsError
from dibs.brokers import connect
from dibs.client.state import state_of
from dibs.django.checkpoints import supply_checkpoints
from dibs.django.checks import check_annotations, check_databases, check_project, check_schedules
from dibs.django.config import HAS_BACKPORT, entries, is_dibs, read_config
from dibs.django.discovery import discover
from dibs.django.redaction import protect_error_reports
from dibs.django.registry import all_apps, app_for
from dibs.model.url import Address

log = logging.getLogger("dibs.producer")


class DibsConfig(AppConfig):
    """Imports the tasks in every process, so that web servers and workers have the same hooks and queues."""

    name = "dibs.django"
    label = "dibs"

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        if HAS_BACKPORT:  # it needs a backend in each entry, as soon as a model imports one of its tasks
            for entry in entries().values():
                if entry and isinstance(entry, dict):
                    entry.setdefault("BACKEND", "dibs.django.DibsBackend")

    def ready(self) -> None:
        """Register the checks and the tasks."""
        checks.register(check_project, "dibs")
        checks.register(check_schedules, "dibs_schedules")  # slower, so most of `manage.py dibs` skips it
        checks.register(check_annotations, "dibs_annotations")  # a worker and the doctor report these themselves
        checks.register(check_databases, checks.Tags.database)
        post_migrate.connect(_create_tables, sender=self)
        protect_error_reports()
        supply_checkpoints()
        app_for("default")
        all_apps()  # `settings.py` may have created some
        discover()


def _create_tables(using: str, **_: object) -> None:
    """Prepare a shared database now. Inside a request's transaction, dibs could not open or migrate it."""
    for alias in filter(is_dibs, entries()):
        if (config := read_config(alias)).is_shared and config.database == using:
            try:
                if (address := _locate(alias)).default_port:
                    with closing(connect(address, may_migrate=True)) as broker:
                        broker.paused_tasks()
                app_for(alias).control.workers()
            except DibsError as error:
                if _needs_migration(alias):  # if the deployment went on, every enqueue would fail
                    raise CommandError(str(error)) from error
                log.warning("tables of dibs were not created database=%s error=%s", using, error)


def _needs_migration(alias: str) -> bool:
    with suppress(DibsError), closing(connect(_locate(alias), may_create=False)) as broker:
        return broker.examine().needs_migration
    return False


def _locate(alias: str) -> Address:
    return state_of(app_for(alias)).connection.locate(read_config(alias).url)
