"""What `Prepared.output` and `Prepared.ended` are at run time.

Type checkers take a placeholder for the result itself, so every use of it as a value must raise. `is` cannot.
"""

from typing import Any, NoReturn, Protocol

from dibs.errors import UsageError
from dibs.model.codec import Unwritten
from dibs.model.message import Message

_OPERATORS = "add sub mul matmul truediv floordiv mod divmod pow lshift rshift and xor or"
_OTHER_USES = (
    "bool str bytes format fspath hash eq ne lt le gt ge neg pos abs invert int float complex index round trunc "
    "floor ceil len iter reversed contains getitem setitem delitem"
)


class _Call(Protocol):
    """The part of a `Prepared` that a placeholder reads."""

    @property
    def message(self) -> Message: ...


class _NoAttribute(UsageError, AttributeError):
    """Also an `AttributeError`, so that libraries can examine a placeholder with `hasattr`."""


class Placeholder(Unwritten):
    """Stands for the result of a prepared call or, without `must_succeed`, for its `Ended`."""

    __slots__ = ("_call", "_must_succeed")

    def __init__(self, call: _Call, *, must_succeed: bool) -> None:
        self._call = call
        self._must_succeed = must_succeed

    def __repr__(self) -> str:
        return f"<{_name(self)} of job {self._call.message.id}>"

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(name) if name.startswith("_") else _NoAttribute(_explain(self))

    def __deepcopy__(self, memo: object) -> Placeholder:
        """Keep the call, as in `dataclasses.asdict`. A copy of its inputs would be recursive."""
        return self


def input_of(placeholder: Placeholder) -> tuple[Any, bool]:
    """Return the `Prepared` of a placeholder, and whether it must succeed."""
    return placeholder._call, placeholder._must_succeed  # noqa: SLF001 -- a public name would hide a mistake


def _name(placeholder: Placeholder) -> str:
    call, must_succeed = input_of(placeholder)
    return f"{call.message.task}.prepare(...).{'output' if must_succeed else 'ended'}"


def _explain(placeholder: Placeholder) -> str:
    return (
        f"{_name(placeholder)} is a placeholder, because the job has not run yet. Pass it unchanged to another task "
        "and use the value there, as in other.enqueue(call.output), or return it from a task. To wait for the value "
        "here, write task.enqueue(...).result()."
    )


def _refuse(placeholder: Placeholder, *_: object) -> NoReturn:
    __tracebackhide__ = True
    raise UsageError(_explain(placeholder))


for _use in (*_OTHER_USES.split(), *(side + name for name in _OPERATORS.split() for side in ("", "r"))):
    setattr(Placeholder, f"__{_use}__", _refuse)
