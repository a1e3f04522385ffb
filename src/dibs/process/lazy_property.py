"""A property that is computed at first use."""

from collections.abc import Callable
from typing import Any, cast


class LazyProperty[T]:
    """As `functools.cached_property`, but threads that compute the value at once all get the same result."""

    def __init__(self, compute: Callable[[Any], T]) -> None:
        self._compute = compute

    def __get__(self, instance: object, owner: type | None = None) -> T:
        """Compute the value, and store it in the instance, where later reads find it."""
        if instance is None:  # as by `inspect.getmembers` of the class
            return cast("T", self)
        value: T = vars(instance).setdefault(self._compute.__name__, self._compute(instance))
        return value
