"""The shared statements that PostgreSQL cannot run, or would run slowly, each with its replacement.

Each module of this package has a dict `REPLACED` for one subject. It refers to a shared statement by the name of its
constant, and edits it only with `editing.swap`. So a missing name or part fails at import.
"""

import pkgutil
from collections.abc import Mapping
from importlib import import_module

from dibs.brokers.postgres.editing import collect

REPLACED: Mapping[str, str] = collect(
    replacement
    for module in pkgutil.iter_modules(__path__)
    for replacement in import_module(f"{__name__}.{module.name}").REPLACED.items()
)
