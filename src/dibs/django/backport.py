# pyright: reportMissingImports=false
"""What `DibsBackend` means to the package `django-tasks`, which reads the `TASKS` setting on Django 5.2 too.

dibs does not store that package's tasks. They run at once, as they do in a project without the setting.
"""

from collections.abc import Mapping
from typing import Any

from django_tasks.backends.immediate import ImmediateBackend


class DibsBackend(ImmediateBackend):
    """The default backend of `django-tasks`. The entry's queues and options are those of dibs, so it ignores them."""

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        del params
        super().__init__(alias, {"QUEUES": []})
