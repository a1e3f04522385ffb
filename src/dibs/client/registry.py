"""The apps of this process, for `dibs.testing` and for the warning about a second app. It keeps no app alive."""

from __future__ import annotations

import itertools
import weakref
from collections.abc import Callable
from typing import Generic, TypeVar

App = TypeVar("App")


class Registry(Generic[App]):
    """The live apps, oldest first."""

    def __init__(self) -> None:
        #: One function per open sandbox, outermost first. Each is called with every new app.
        self.sandboxes: list[Callable[[App], None]] = []
        self._apps: weakref.WeakValueDictionary[int, App] = weakref.WeakValueDictionary()
        self._numbers = itertools.count()

    def add(self, app: App) -> None:
        """Register a new app, and put it into the open sandboxes."""
        self._apps[next(self._numbers)] = app
        for isolate in self.sandboxes:
            isolate(app)

    def all(self) -> list[App]:
        """Return the apps. Other threads may add some meanwhile."""
        return [app for reference in self._apps.valuerefs() if (app := reference()) is not None]
