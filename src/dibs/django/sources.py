"""Finds mistakes with schedules in the project's source, because a module that nobody imports declares nothing."""

from __future__ import annotations

import ast
import os
import re
import sys
import warnings
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

from dibs.django.discovery import OUR_IMPORT, TESTS, failures, project_packages

#: A rule that ticks in every hour of every day is the same in all zones.
_EVERY_HOUR = r"(?i)\s*(@hourly|\S+(\s+\*){4})\s*"


def unseen_schedules() -> Iterator[str]:
    """Yield the modules that declare a schedule, but that this process has not imported."""
    for name, path in _modules():
        if name not in sys.modules and name not in failures and any(map(_declares, _nodes(path, b"schedule"))):
            yield name


def crons_without_zone() -> Iterator[str]:
    """Yield file and line of each `Cron` that names no zone, although its ticks depend on it."""
    for _, path in _modules():
        nodes = _nodes(path, b"Cron")
        imports = [node for node in nodes if isinstance(node, ast.ImportFrom) and node.module == "dibs"]
        names = {each.asname or each.name for node in imports for each in node.names if each.name == "Cron"}
        for node in nodes:
            if isinstance(node, ast.Call) and ast.unparse(node.func) in {"dibs.Cron", *names} and _needs_zone(node):
                yield f"{path}:{node.lineno}"


def _declares(node: ast.AST) -> bool:
    if not isinstance(node, ast.Call):
        return False
    name = ast.unparse(node.func)
    if name.rpartition(".")[2] in {"task", "task_options"}:
        return any(each.arg == "schedule" and ast.unparse(each.value) != "None" for each in node.keywords)
    return name.endswith("schedules.declare")


def _needs_zone(call: ast.Call) -> bool:
    if any(each.arg in {"zone", None} for each in call.keywords):
        return False
    expression = call.args[0] if call.args else None
    return not (isinstance(expression, ast.Constant) and re.fullmatch(_EVERY_HOUR, str(expression.value)))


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


def _nodes(path: Path, word: bytes) -> list[ast.AST]:
    """Return the syntax of a module that uses dibs and contains the word."""
    try:
        source = path.read_bytes()
        if word not in source or not re.search(OUR_IMPORT, source):
            return []
        with warnings.catch_warnings(action="ignore"):  # importing the module shows them
            return list(ast.walk(ast.parse(source)))
    except (OSError, SyntaxError, ValueError):  # such a module cannot be imported either
        return []
