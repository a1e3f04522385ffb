"""The decorator of a function whose result a job keeps. See `dibs.execution.steps` for a running job."""

import functools
import inspect
from collections.abc import Callable, Sequence
from typing import Any, overload

from dibs.errors import BadTask
from dibs.execution.steps import steps_here
from dibs.functions.step_signature import StepSignature

#: The function of each name, among those that a module defines once. A run checks the others.
_ORIGINS: dict[str, str] = {}


@overload
def step[F: Callable[..., Any]](
    function: F, /, *, name: str | None = None, by: str | Sequence[str] | None = None
) -> F: ...
@overload
def step[F: Callable[..., Any]](
    *, name: str | None = None, by: str | Sequence[str] | None = None
) -> Callable[[F], F]: ...
def step(
    function: Callable[..., Any] | None = None, /, *, name: str | None = None, by: str | Sequence[str] | None = None
) -> Callable[..., Any]:
    """Save each result of a function or coroutine function, so that the job's later runs get it without a call.

    A result is found by name and arguments, and the return annotation restores it. Equal calls are counted, and an
    error is not saved. Outside a job, and inside another step, it is a plain call.

    A call raises `JobInterrupted` if the job must continue in another run. Let it propagate.

    Args:
        function: with a return annotation.
        name: up to 200 printable characters. Default: `module.function`.
        by: the parameters that identify a call. Default: all. The others can be clients or sessions.

    Raises:
        BadTask: it is a method or a generator, lacks a return annotation, or has the name of another step.
        BadName: the name is invalid.
        BadOption: `by` names something other than a parameter.
    """
    if function is None:
        return functools.partial(step, name=name, by=by)
    signature = StepSignature(function, name, by)
    origin = signature.origin
    if "<locals>" not in origin and (other := _ORIGINS.setdefault(signature.name, origin)) != origin:
        raise BadTask(f"The steps {other} and {origin} are both named {signature.name!r}. Give one another name=.")

    def call(*args: Any, **kwargs: Any) -> Any:
        __tracebackhide__ = True
        steps = steps_here(signature)
        return function(*args, **kwargs) if steps is None else steps.call(signature, args, kwargs)

    async def acall(*args: Any, **kwargs: Any) -> Any:
        __tracebackhide__ = True
        steps = steps_here(signature)
        return await (function(*args, **kwargs) if steps is None else steps.acall(signature, args, kwargs))

    if inspect.iscoroutinefunction(function):
        return functools.wraps(function)(acall)
    if inspect.iscoroutinefunction(inspect.unwrap(function)):
        raise BadTask(
            f"A decorator of step {signature.name} hides its coroutine function. Make the decorator's own function "
            "`async def`, or put @step below that decorator."
        )
    return functools.wraps(function)(call)
