"""Runs a task inside the context managers of the `around` hooks, as nested `with` statements would.

A manager that suppresses an exception makes the call return None. An error of a hook gets the hook's name.
"""

import inspect
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import nullcontext
from typing import Any

from dibs.current import CurrentJob, keep_result
from dibs.errors import BadTask
from dibs.execution.exits import exit_child, is_success
from dibs.execution.hooks import Around, blame, name_of
from dibs.system.forks import PID

_SKIPPED = nullcontext()
_ASYNC = (
    "The around hook {hook} is async, so it cannot wrap the plain function {function}. Make the hook a plain context "
    "manager, or register it with @app.around(coroutines_only=True)."
)


def check_arounds(arounds: Iterable[Around], sync: Sequence[str]) -> None:
    """Raise `BadTask` if an async hook would have to wrap one of these sync functions."""
    for hook, is_for_coroutines in arounds:
        if sync and not is_for_coroutines and _is_async(hook):
            raise BadTask(_ASYNC.format(hook=name_of(hook), function=sync[0]))


def _is_async(hook: Any) -> bool:
    hook = getattr(hook, "func", hook)
    if inspect.isclass(hook):
        return hasattr(hook, "__aenter__") and not hasattr(hook, "__enter__")
    return any(inspect.isasyncgenfunction(inspect.unwrap(each)) for each in (hook, type(hook).__call__))


def call_inside(
    arounds: Sequence[Around],
    job: CurrentJob,
    function: Callable[..., Any],
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    finish: Callable[[Any], Any],
) -> Any:
    """Call a sync function, and `finish` with its result, inside these hooks, of which there is at least one."""
    __tracebackhide__ = True
    (hook, is_for_coroutines), *rest = arounds
    result, inner, pid = None, None, PID.get()
    try:
        manager = _SKIPPED if is_for_coroutines else hook(job)
        if not hasattr(manager, "__enter__"):
            raise _unusable(hook, manager, function)
        with manager:
            try:
                result = (
                    call_inside(rest, job, function, args, kwargs, finish)
                    if rest
                    else finish(keep_result(job, function(*args, **kwargs)))
                )
            except BaseException as error:
                inner = error
                if _is_failure(error, pid):
                    raise
            if PID.get() != pid:
                exit_child(None)
    except (Exception, SystemExit) as error:
        if error is not inner:
            _blame(error, hook)
        raise
    finally:
        inner = None  # its traceback refers to this frame
    return result


async def await_inside(
    arounds: Sequence[Around],
    job: CurrentJob,
    function: Callable[..., Any],
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    finish: Callable[[Any], Any],
) -> Any:
    """Await a coroutine function inside these hooks. See `call_inside`."""
    __tracebackhide__ = True
    (hook, _), *rest = arounds
    result, inner, pid = None, None, PID.get()
    try:
        manager = hook(job)
        if not hasattr(manager, "__aenter__"):
            if not hasattr(manager, "__enter__"):
                raise _unusable(hook, manager, function)
            manager = _AsAsync(manager)
        async with manager:
            try:
                if rest:
                    result = await await_inside(rest, job, function, args, kwargs, finish)
                else:
                    result = finish(keep_result(job, await function(*args, **kwargs)))
            except BaseException as error:
                inner = error
                if _is_failure(error, pid):
                    raise
            if PID.get() != pid:
                exit_child(None)
    except (Exception, SystemExit) as error:
        if error is not inner:
            _blame(error, hook)
        raise
    finally:
        inner = None
    return result


class _AsAsync:
    """A sync context manager for `async with`."""

    def __init__(self, manager: Any) -> None:
        self._manager = manager

    async def __aenter__(self) -> None:
        __tracebackhide__ = True
        self._manager.__enter__()

    async def __aexit__(self, *raised: object) -> Any:
        __tracebackhide__ = True
        return self._manager.__exit__(*raised)


def _is_failure(error: BaseException, pid: int) -> bool:
    """Tell whether the managers must see an exception. `sys.exit(0)` must not cause a rollback."""
    if PID.get() != pid:
        exit_child(error)  # a forked child must not end its parent's transaction
    return not is_success(error)


def _blame(error: BaseException, hook: object) -> None:
    __tracebackhide__ = True
    if isinstance(error, SystemExit):  # with status 0, the job would be done without having run
        raise BadTask(f"The around hook {name_of(hook)} called sys.exit().") from error
    blame(error, "around", hook)


def _unusable(hook: object, manager: object, function: object) -> BadTask:
    if hasattr(manager, "__aenter__"):
        return BadTask(_ASYNC.format(hook=name_of(hook), function=name_of(function)))
    return BadTask(
        f"An around hook must return a context manager, not {type(manager).__name__}. Use @contextmanager."
    )
