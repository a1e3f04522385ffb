"""The shared statements that PostgreSQL cannot run, or would run slowly, each with its replacement.

Each module of this package has a dict `REPLACED` for one subject.
"""

from __future__ import annotations

import pkgutil
from collections.abc import Mapping
from importlib import import_module

REPLACED: Mapping[str, str] = {
    shared: own
    for module in pkgutil.iter_modules(__path__)
    for shared, own in import_module(f"{__name__}.{module.name}").REPLACED.items()
}
