"""A job's arguments by parameter name, for hooks. They are decoded from the message, and only when a hook asks."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Protocol
lazy import inspect

lazy from msgspec import Raw

from dibs.errors import BadArguments
from dibs.model import codec
from dibs.model.flows import known_arguments
lazy from dibs.model.body import Arguments
lazy from dibs.model.message import Message


class Parameters(Protocol):
    """The part of a task's `Signature` that names and decodes arguments."""

    def shown_for(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> inspect.Signature:
        """Return the parameters that name the arguments of this call."""
        ...

    def decode_each(self, call: Arguments) -> tuple[list[Any], dict[str, Any]]:
        """Decode each argument."""
        ...


def read_arguments(message: Message, signature: Parameters | None) -> dict[str, Any]:
    """Return the arguments as the task receives them, with `...` for one that waits for another job.

    If the parameters are unknown or do not fit, return those of `def task(*args, **kwargs)`, as plain JSON.
    """
    if message.task is None:
        return {}
    call = known_arguments(message)
    if signature is not None:
        with suppress(BadArguments, TypeError):  # another app prepared the call, or a decorator adds arguments
            positional, named = signature.decode_each(call)
            bound = signature.shown_for(positional, named).bind(*positional, **named)
            bound.apply_defaults()
            return bound.arguments
    return {
        "args": tuple(map(_decode_untyped, call.args)),
        "kwargs": {name: _decode_untyped(value) for name, value in call.kwargs.items()},
    }


def _decode_untyped(value: Raw) -> Any:
    return codec.decode(bytes(value)) if value else ...
