"""Warns of a consumer that needs more arguments than its message, as a callback of pika does.

It is not refused, because a program that only sends messages or runs other tasks works with it.
"""

from __future__ import annotations

from types import FunctionType, MethodType

from dibs.text import notices


def warn_of_parameters(consumer: object) -> None:
    """Warn if a call with one argument must fail. Of a decorated function, only the wrapper counts."""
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
