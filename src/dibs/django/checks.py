"""The system checks. They never connect to a broker."""

from __future__ import annotations

import sys
import traceback
from collections.abc import Iterator
from typing import Any

from django.apps import apps
from django.conf import settings
from django.core import checks

from dibs import Dibs
from dibs.django.config import HAS_TASKS, MEMORY, Config, entries, is_dibs, is_test_run, read_config
from dibs.django.discovery import failures, tasks_modules
from dibs.django.redaction import redact


def check_project(**_: object) -> Iterator[checks.CheckMessage]:
    """Report the `tasks` modules that no worker can use, and check the aliases that Django does not check."""
    for name, error in failures.items():
        text = redact("".join(traceback.format_exception_only(error)).strip())
        yield checks.Warning(
            f"{name} cannot be imported: {text}", hint="No worker can run its tasks.", id="dibs.W001"
        )
    for name in tasks_modules():
        for variable, value in getattr(sys.modules.get(name), "__dict__", {}).items():
            if type(value) is Dibs:
                yield checks.Warning(
                    f"{name}.{variable} is a separate app. manage.py dibs ignores it, and tests use its real queue.",
                    hint="Replace Dibs() with: from dibs.django import app",
                    id="dibs.W004",
                )
    for alias in entries():
        if is_dibs(alias) if not HAS_TASKS else alias == "default" and not is_dibs(alias):
            yield from check_backend(alias)


def check_backend(alias: str) -> Iterator[checks.CheckMessage]:
    """Check the settings of one alias."""
    config = read_config(alias)
    if config.problem is not None:
        yield checks.Error(config.problem, id="dibs.E001")
    if not apps.is_installed("dibs.django") and not is_test_run():  # tests need no worker
        yield checks.Error(f"TASKS[{alias!r}] needs 'dibs.django' in INSTALLED_APPS.", id="dibs.E002")
    if config.url == MEMORY:
        return
    for other in entries():
        if other > alias and is_dibs(other) and _share_queue(config, read_config(other)):
            yield checks.Warning(
                f"TASKS[{alias!r}] and TASKS[{other!r}] share a queue, so their workers take each other's jobs.",
                hint="Give them different QUEUES, or a different 'namespace' in OPTIONS.",
                id="dibs.W002",
            )
    databases: Any = settings.DATABASES
    if config.is_shared:
        mode = databases[config.database].get("OPTIONS", {}).get("transaction_mode")
        if str(mode).upper() not in {"IMMEDIATE", "EXCLUSIVE"}:
            yield checks.Warning(
                f"Workers write to DATABASES[{config.database!r}], so transactions can fail as 'database is locked'.",
                hint="Add 'transaction_mode': 'IMMEDIATE' to the OPTIONS of that database.",
                id="dibs.W003",
            )


def _share_queue(one: Config, other: Config) -> bool:
    return (
        one.url.partition("?")[0] == other.url.partition("?")[0]
        and one.arguments["namespace"] == other.arguments["namespace"]
        and bool(not one.queues or not other.queues or one.queues & other.queues)
    )
