"""A function that takes the plain messages of one queue."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from dibs.model.message import Message
from dibs.task import Options, Policy


class Listener(msgspec.Struct, frozen=True):
    """What `@app.consumer(queue)` registered."""

    function: Callable[[Message], Any]
    policy: Policy
    options: Options
    #: Whether a call of it has to be awaited.
    is_async: bool


def make_listener(function: Callable[[Message], Any], policy: Policy, options: Options) -> Listener:
    """Return a function as one that takes messages.

    Raises:
        BadTask: it can't be one.
    """
    from dibs.functions.function import check_function, is_async  # noqa: PLC0415 -- see there

    check_function(function)
    return Listener(function, policy, options, is_async(function))
