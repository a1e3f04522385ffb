"""The entry of `INSTALLED_APPS`."""

from __future__ import annotations

from django.apps import AppConfig
from django.core import checks

from dibs.django.checks import check_project
from dibs.django.discovery import discover
from dibs.django.redaction import protect_error_reports
from dibs.django.registry import app_for


class DibsConfig(AppConfig):
    """Imports the tasks in every process, so that web servers and workers have the same hooks and queues."""

    name = "dibs.django"
    label = "dibs"

    def ready(self) -> None:
        """Register the checks and the tasks."""
        checks.register(check_project, "dibs")
        protect_error_reports()
        app_for("default")
        discover()
