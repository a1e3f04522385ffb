"""The system checks. Only `check_databases` connects, for `check --database` and `migrate`. It creates nothing."""

import ast
import os
import re
import sys
import traceback
import warnings
from collections.abc import Iterator, Sequence
from contextlib import closing
from importlib import import_module
from pathlib import Path
from typing import Any

from django.apps import apps
from django.conf import settings
from django.core import checks

from dibs import Dibs, DibsError
from dibs.brokers import connect
from dibs.brokers.url import scheme_of
from dibs.client.state import state_of
from dibs.django.config import HAS_BACKPORT, HAS_TASKS, Config, entries, is_dibs, is_test_run, read_config
from dibs.django.discovery import OUR_IMPORT, TESTS, failures, import_views, project_packages, tasks_modules
from dibs.django.redaction import redact
from dibs.django.registry import all_apps, app_for
from dibs.model.url import Address
from dibs.text.commands import command

#: The most seconds to wait for the server. Django has usually just connected to it.
_TIMEOUT = 5.0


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
    for app in all_apps():
        if app.early_config not in (None, read_config(app.alias)):
            yield checks.Error(
                f"The settings module uses the app before TASKS[{app.alias!r}] is complete, so its options are lost.",
                hint="Only hooks and instrument(app) can be in the settings. Move the rest to a tasks module.",
                id="dibs.E003",
            )
    for alias, entry in entries().items():
        if HAS_BACKPORT and apps.is_installed("django_tasks") and entry.get("BACKEND") and is_dibs(alias):
            yield checks.Warning(
                f"The tasks of django-tasks for TASKS[{alias!r}] run at once, in the process that enqueues them.",
                hint="On this Django, dibs runs only @app.task. If that is intended, silence this check.",
                id="dibs.W008",
            )


def check_schedules(**_: object) -> Iterator[checks.CheckMessage]:
    """Report the schedules that will not tick."""
    if unseen := list(_unseen_schedules()):
        import_views()  # as a worker does; Django's own checks report an error
    for name in (name for name in unseen if name not in sys.modules):
        yield checks.Warning(
            f"{name} declares a schedule, but workers do not import it at startup, so the schedule never ticks.",
            hint=f"Move it to a tasks module, or add this line to one: import {name}",
            id="dibs.W006",
        )


def check_annotations(**_: object) -> Iterator[checks.CheckMessage]:
    """Report the parameters of tasks whose annotation does not work."""
    for task in (task for app in all_apps() for task in app.tasks.values()):
        for found in task.signature.find_bad_annotations():
            yield checks.Warning(f"{found.what} {found.why}", hint=found.fix, id="dibs.W012")


def check_backend(alias: str) -> Iterator[checks.CheckMessage]:
    """Check the settings of one alias."""
    config = read_config(alias)
    if config.problem is not None:
        yield checks.Error(config.problem, id="dibs.E001")
    if not apps.is_installed("dibs.django") and not is_test_run():  # tests need no worker
        yield checks.Error(f"TASKS[{alias!r}] needs 'dibs.django' in INSTALLED_APPS.", id="dibs.E002")
    if not scheme_of(config.url).is_shared:
        return
    for other in entries():
        if other > alias and is_dibs(other) and _share_queue(config, read_config(other)):
            yield checks.Warning(
                f"TASKS[{alias!r}] and TASKS[{other!r}] share a queue, so their workers take each other's jobs.",
                hint="Give them different QUEUES, or a different 'namespace' in OPTIONS.",
                id="dibs.W002",
            )
    if config.is_shared and scheme_of(config.url).is_file:
        databases: Any = settings.DATABASES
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


def check_databases(databases: Sequence[str] | None = None, **_: object) -> Iterator[checks.CheckMessage]:
    """Warn if dibs cannot log in to one of these PostgreSQL databases, or cannot create or use its tables there."""
    for alias in filter(is_dibs, entries()) if databases else ():
        config = read_config(alias)
        if config.is_shared and config.database in (databases or ()):
            app = app_for(alias)
            address = state_of(app).connection.locate(config.url)
            if address.default_port:
                yield from _check_server(alias, address, app.import_path)


def _check_server(alias: str, address: Address, app: str) -> Iterator[checks.CheckMessage]:
    try:
        with closing(connect(address, handover_timeout=_TIMEOUT, may_create=False)) as broker:
            found = broker.examine(is_deep=False)
    except DibsError as error:
        yield checks.Warning(f"TASKS[{alias!r}] cannot connect to its database. {error}", id="dibs.W010")
        return
    if (server := found.postgres) is None:
        return
    if found.needs_migration and not server.may_install:
        yield checks.Warning(
            f"TASKS[{alias!r}]: the role {server.role!r} may not migrate the schema {server.schema_name!r}.",
            hint=f"Let its owner run the SQL from: {command('schema', role=server.role, app=app)}",
            id="dibs.W011",
        )
    elif server.denials or (server.missing and not server.may_install):
        lacks = server.denials[0] if server.denials else "the privilege to create dibs' tables"
        yield checks.Warning(
            f"TASKS[{alias!r}] cannot use the schema {server.schema_name!r}: the role {server.role!r} lacks {lacks}.",
            hint=f"Name a schema that the role owns in TASKS[{alias!r}]['OPTIONS']['schema'], or let an "
            f"administrator run the SQL from: {command('schema', role=server.role, app=app)}",
            id="dibs.W011",
        )


def _unseen_schedules() -> Iterator[str]:
    """Yield the modules that declare a schedule, but that this process has not imported.

    It reads the project's source, because a module that nobody imports declares nothing.
    """
    for name, path in _modules():
        if name not in sys.modules and name not in failures and any(map(_declares, _nodes(path))):
            yield name


def _declares(node: ast.AST) -> bool:
    if not isinstance(node, ast.Call):
        return False
    name = ast.unparse(node.func)
    if name.rpartition(".")[2] in {"task", "task_options"}:
        return any(each.arg == "schedule" and ast.unparse(each.value) != "None" for each in node.keywords)
    return name.endswith("schedules.declare")


def _modules() -> Iterator[tuple[str, Path]]:
    """Yield name and file of each module of the project, except tests and migrations."""
    seen = set()
    for package in project_packages():
        is_library = package.partition(".")[0] in {"dibs", "django"}
        for root in () if is_library else vars(import_module(package)).get("__path__", ()):
            for path in _files(root):
                parts = path.relative_to(root).with_suffix("").parts
                if (name := ".".join([package, *parts]).removesuffix(".__init__")) not in seen:
                    seen.add(name)
                    yield name, path


def _files(root: str) -> Iterator[Path]:
    for folder, folders, files in os.walk(root):
        stems = sorted(file.removesuffix(".py") for file in files if file.endswith(".py"))
        # A folder without modules has static files or uploads, of which there may be millions.
        folders[:] = sorted(filter(_is_code, folders)) if stems or folder == root else []
        yield from (Path(folder, f"{stem}.py") for stem in stems if _is_code(stem))


def _is_code(name: str) -> bool:
    return name.isidentifier() and name != "migrations" and not re.match(TESTS, name)


def _nodes(path: Path) -> list[ast.AST]:
    """Return the syntax of a module that uses dibs and mentions a schedule."""
    try:
        source = path.read_bytes()
        if b"schedule" not in source or not re.search(OUR_IMPORT, source):
            return []
        with warnings.catch_warnings(action="ignore"):  # importing the module shows them
            return list(ast.walk(ast.parse(source)))
    except OSError, SyntaxError, ValueError:  # such a module cannot be imported either
        return []
