"""`Limit` and `Unique`: the options that keep jobs with the same key from running at the same time."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

from dibs.errors import BadOption
from dibs.model.keys import check_limit_name, check_running


class Limit:
    """The most jobs that may run at a time, over all workers. Any number of tasks can share it with `limit=`.

    Args:
        name: identifies the limit in every process of the app, and in `dibs limits`.
        running: a positive integer. `dibs limits set` overrides it.

    Raises:
        BadOption: the name or the number is invalid.
    """

    __slots__ = ("_name", "_parameters", "_running")

    def __init__(self, name: str, *, running: int) -> None:
        self._name = check_limit_name(name)
        self._running = check_running(name, running)
        self._parameters: tuple[str, ...] = ()

    def __repr__(self) -> str:
        """Return the expression that declares this limit."""
        by = f".by({', '.join(map(repr, self._parameters))})" if self._parameters else ""
        return f"Limit({self._name!r}, running={self._running}){by}"

    @property
    def name(self) -> str:
        """The limit's name."""
        return self._name

    @property
    def running(self) -> int:
        """The number in the code."""
        return self._running

    def by(self, *parameters: str | Sequence[str]) -> Limit:
        """Return this limit with a separate count for each value of these parameters.

        Tasks share a count if their values are equal, whatever their parameters are called.
        """
        limit = Limit(self._name, running=self._running)
        names = [name for given in parameters or [()] for name in _check_names(f"{self!r}.by()", given)]
        limit._parameters = (*self._parameters, *names)
        return limit


class Unique:
    """Per key, one job of a task runs and at most one waits. `unique="name"` is short for `Unique(by="name")`.

    Args:
        by: the parameter or parameters whose arguments are the key, or True for all.
        while_running: what a call does while a job of its key runs. "enqueue" adds one run that starts afterwards.
            "skip" adds nothing and returns the running job.

    Raises:
        BadOption: a value is invalid.
    """

    __slots__ = ("_parameters", "_skips")

    def __init__(
        self, by: str | Sequence[str] | Literal[True] = True, *, while_running: Literal["enqueue", "skip"] = "enqueue"
    ) -> None:
        if while_running not in ("enqueue", "skip"):
            raise BadOption(f'while_running={while_running!r:.40}: must be "enqueue" or "skip".')
        self._parameters = None if by is True else _check_names("unique=", by)
        self._skips = while_running == "skip"

    def __repr__(self) -> str:
        """Return the expression that declares this option."""
        return f"Unique(by={self._parameters or True!r}, while_running={'skip' if self._skips else 'enqueue'!r})"


def _check_names(option: str, given: object) -> tuple[str, ...]:
    names = tuple(given) if isinstance(given, tuple | list) else (given,)
    if not names or not all(isinstance(name, str) for name in names):
        raise BadOption(f"{option} takes the name of a parameter or a tuple of names, not {given!r:.80}.")
    return tuple(map(str, names))
