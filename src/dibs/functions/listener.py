"""A function that takes the plain messages of one queue."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from dibs.model.message import Message
from dibs.model.options import Options, Policy


class Listener(msgspec.Struct, frozen=True):
    """A function registered with `@app.consumer(queue)`."""

    function: Callable[[Message], Any]
    policy: Policy
    options: Options
    #: Whether a call must be awaited.
    is_async: bool


def make_listener(function: Callable[[Message], Any], policy: Policy, options: Options) -> Listener:
    """Check a function and return it as a listener, or raise `BadTask`."""
    from dibs.functions.signature import check_function, is_async  # noqa: PLC0415 -- keeps `import dibs` light

    check_function(function)
    return Listener(function, policy, options, is_async(function))
