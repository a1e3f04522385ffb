"""A function that takes the raw messages of one queue, and the checks of that function."""

from collections.abc import Callable
from types import FunctionType, MethodType
from typing import Any

import msgspec

from dibs.model.message import Message
from dibs.model.options import Options, Policy
from dibs.text import notices
lazy from dibs.functions.signature import check_function, is_async


class Listener(msgspec.Struct, frozen=True):
    """A function registered with `@app.consumer(queue)`."""

    function: Callable[[Message], Any]
    policy: Policy
    options: Options
    #: Whether a call must be awaited.
    is_async: bool


def make_listener(function: Callable[[Message], Any], policy: Policy, options: Options) -> Listener:
    """Check a function and return it as a listener, or raise `BadTask`."""
    check_function(function)
    return Listener(function, policy, options, is_async(function))


def warn_of_parameters(consumer: object) -> None:
    """Warn if a call with one argument must fail. Of a decorated function, only the wrapper counts.

    A callback of pika needs more arguments. It is not refused, because a program that only sends messages or runs
    other tasks works with it.
    """
    function = consumer.__func__ if type(consumer) is MethodType else consumer
    if type(function) is not FunctionType:
        return
    code = function.__code__
    required = code.co_varnames[function is not consumer : code.co_argcount - len(function.__defaults__ or ())]
    if len(required) > 1:
        parameters = "message" if function is consumer else "self, message"
        notices.warn(
            f"The consumer {function.__qualname__} needs {len(required)} arguments ({', '.join(required)}), but gets "
            f"only one, so each message will fail. Write `def {function.__name__}({parameters})`, and read "
            "message.body. dibs acknowledges the message when the function returns."
        )
