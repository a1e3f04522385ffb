"""Hands Django's cache backends, and so their connection pools, from one job to the next.

Django stores them in a context variable, and each job has a new context. Jobs that run at the same time get different
backends, because those are not thread-safe.
"""

from __future__ import annotations

import copy
from collections import deque
from typing import Any

from django.core.cache import caches
from django.core.signals import setting_changed
from django.dispatch import receiver

#: The backends of finished jobs, by alias.
_idle: deque[dict[str, Any]] = deque()


def borrow_caches() -> dict[str, Any]:
    """Give the current context the backends of a finished job, and return them."""
    try:
        backends = _idle.pop()
    except IndexError:
        return {}
    for alias, backend in backends.items():
        caches[alias] = backend
    return backends


def return_caches(borrowed: dict[str, Any]) -> None:
    """Keep the backends of the current context for the next job."""
    used = caches.all(initialized_only=True)
    if used:
        _idle.append(borrowed if used == list(borrowed.values()) else _by_alias())


def _by_alias() -> dict[str, Any]:
    """Return the backends that exist, without creating the others. Django lists them only without their aliases."""
    found = {}
    view: Any = copy.copy(caches)
    for alias, entry in view.settings.items():
        view.settings = {alias: entry}
        for backend in view.all(initialized_only=True):
            found[alias] = backend
    return found


@receiver(setting_changed)
def _forget(setting: str, **_: object) -> None:
    if setting == "CACHES":
        _idle.clear()
