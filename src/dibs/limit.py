"""`Limit` and `Unique`: the options that keep jobs with the same key from running at the same time."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

from dibs.errors import BadOption
from dibs.header import Header
from dibs.model.keys import check_limit_name, check_running

#: The parameters and headers whose values form a key.
Sources = tuple[str | Header, ...]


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
        self._parameters: Sources = ()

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

    def by(self, *parameters: str | Header | Sequence[str | Header]) -> Limit:
        """Return this limit with a separate count for each value of these parameters or headers.

        Tasks share a count if their values are equal, whatever their parameters are called.
        """
        limit = Limit(self._name, running=self._running)
        names = [name for given in parameters or [()] for name in _check_names(f"{self!r}.by()", given)]
        limit._parameters = (*self._parameters, *names)
        return limit


class Unique:
    """Per key, one job of a task runs and at most one waits. `unique="name"` is short for `Unique(by="name")`.

    Args:
        by: the parameters or `Header`s whose values are the key. True means all parameters. `()` means none, so
            that all calls of the task have one key.
        while_running: what a call does while a job of its key runs. "enqueue" adds one run that starts afterwards.
            "skip" adds nothing and returns the running job.

    Raises:
        BadOption: a value is invalid.
    """

    __slots__ = ("_parameters", "_skips")

    def __init__(
        self,
        by: str | Header | Sequence[str | Header] | Literal[True] = True,
        *,
        while_running: Literal["enqueue", "skip"] = "enqueue",
    ) -> None:
        if while_running not in ("enqueue", "skip"):
            raise BadOption(f'while_running={while_running!r:.40}: must be "enqueue" or "skip".')
        self._parameters = None if by is True else _check_names("unique=", by)
        self._skips = while_running == "skip"

    def __repr__(self) -> str:
        """Return the expression that declares this option."""
        by = True if self._parameters is None else self._parameters
        return f"Unique(by={by!r}, while_running={'skip' if self._skips else 'enqueue'!r})"


def _check_names(option: str, given: object) -> Sources:
    names = tuple(given) if isinstance(given, tuple | list) else (given,)
    is_unique = option == "unique="
    if not (names or is_unique) or not all(isinstance(name, str | Header) for name in names):
        by_hand = " For a key of your own, call using(key=...)." if is_unique else ""
        if is_unique and any(name is True for name in names):
            by_hand = ' True must stand alone, so name the parameters, as in unique=("order_id", Header("tenant")).'
        raise BadOption(
            f"{option} takes the name of a parameter, a Header or a tuple of them, not {given!r:.80}.{by_hand}"
        )
    return tuple(name if isinstance(name, Header) else str(name) for name in names)
