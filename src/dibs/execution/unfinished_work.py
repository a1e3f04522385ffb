"""Work that a call creates but does not run: generators, coroutines, iterators and futures.

A decorator can hide that a task's body is a generator or a coroutine function, and then return or drop it unstarted.
A decorator that does not call the body at all, as a cache or a lock may decide, is not an error.
"""

import functools
import inspect
import itertools
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import suppress
from contextvars import ContextVar
from threading import Thread
from types import CellType, FunctionType
from typing import Any
lazy from concurrent.futures import Future

from dibs.model.codec import SCALARS

#: Most decorators that are followed, and most generators of a run that are observed.
_MOST = 100
#: Results of these types cannot be a deferred call.
_DATA = SCALARS | {dict, list}
#: The generators and coroutines that observed bodies have created in the current run.
_CREATED: ContextVar[list[Any]] = ContextVar("dibs-created-bodies")


class DecoratedBody:
    """The innermost function of a decorated task."""

    def __init__(self, layers: list[Callable[..., Any]]) -> None:
        #: The functions below the outermost decorator. The last one is the body.
        self._layers = layers

    @staticmethod
    def of(task: Callable[..., Any]) -> DecoratedBody | None:
        """Return the body below a task's decorators, or None if it has no decorator."""
        layers = [task]
        while len(layers) < _MOST and (inner := _inner(layers[-1])) is not None and inner not in layers:
            layers.append(inner)
        if len(layers) == 1:
            return None
        for outer, inner in itertools.pairwise(layers):
            if _is_lazy(inner):
                _observe(outer, inner)
        return DecoratedBody(layers[1:])

    def begin(self) -> None:
        """Start observing. Each run has a context of its own, which ends with it."""
        _CREATED.set([])

    def has_not_run(self, result: Any) -> bool:
        """Tell whether the decorators left the body unstarted, or returned a function that would call it."""
        created = _CREATED.get()
        if not created and type(result) in _DATA:
            return False
        if _code(result) is not None and _code(result) is getattr(self._layers[-1], "__code__", None):
            created = [*created, result]
        started = {_code(each) for each in created if not _is_unstarted(each)}
        if any(_code(each) not in started for each in created):
            return True
        return any(each is layer for each in _deferred(result) for layer in self._layers)


def is_unevaluated(value: Any) -> bool:
    """Tell whether a value is work that is still to be done."""
    if isinstance(value, Future) or hasattr(type(value), "_asyncio_future_blocking"):
        return not value.done()
    if isinstance(value, Thread):
        return value.ident is None or value.is_alive()
    if inspect.isgenerator(value):
        return value.gi_frame is not None
    if isinstance(value, Iterator):
        return not hasattr(type(value), "close")  # a file or a cursor is a resource, not work
    is_deferred = isinstance(value, AsyncIterator | functools.partial)
    return is_deferred or inspect.isawaitable(value) or inspect.isfunction(value)


class _Observed(functools.partial[Any]):
    """Replaces a lazy function inside its decorator: a generator that was dropped leaves no other trace.

    It is a partial so that `inspect.iscoroutinefunction` and its relatives see through it.
    """

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        created = self.func(*args, **kwargs)
        if len(collected := _CREATED.get([])) < _MOST:
            collected.append(created)
        return created

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        return self.func.__get__(instance, owner)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.func, name)

    def __eq__(self, other: object) -> bool:
        return self.func == other

    def __hash__(self) -> int:
        return hash(self.func)


def _observe(outer: Any, inner: Callable[..., Any]) -> None:
    observed = functools.update_wrapper(_Observed(inner), inner)
    for cell, value in _cells(outer):
        if value is inner:
            cell.cell_contents = observed
    attributes = getattr(outer, "__dict__", {})
    for name, value in list(attributes.items()):
        if value is inner and name != "__wrapped__":
            attributes[name] = observed


def _inner(outer: Any) -> Any:
    """Return the function that a decorator wraps, also without `functools.wraps`; None if it is not a decorator."""
    if (wrapped := getattr(outer, "__wrapped__", None)) is not None:
        return wrapped
    if isinstance(outer, functools.partial):
        return outer.func
    held = [value for _, value in _cells(outer)] + list(getattr(outer, "__dict__", {}).values())
    # `isinstance` would evaluate a lazy proxy, such as Django's settings.
    functions = [value for value in held if type(value) in (FunctionType, _Observed)]
    if len(functions) != 1:
        return None
    inner: Any = functions[0]
    # A helper keeps its name in its module, while a decorated function loses it to the decorator's result.
    is_replaced = inner.__globals__.get(inner.__qualname__, inner) != inner
    code = getattr(outer if inspect.isfunction(outer) else type(outer).__call__, "__code__", None)
    return inner if is_replaced or (code is not None and code.co_flags & inspect.CO_VARARGS) else None


def _cells(function: Any) -> Iterator[tuple[CellType, Any]]:
    for cell in (function.__closure__ or ()) if inspect.isfunction(function) else ():
        with suppress(ValueError):  # the cell is empty
            yield cell, cell.cell_contents


def _deferred(result: Any) -> list[Any]:
    """Return the values that a result holds in order to call them later."""
    if isinstance(result, functools.partial):
        held = [result.func]
    elif inspect.isgenerator(result) and _is_unstarted(result):
        held = list(inspect.getgeneratorlocals(result).values())
    else:
        held = [value for _, value in _cells(result)]
    values: list[Any] = [result, *held]
    return [value.func if type(value) is _Observed else value for value in values]


def _is_lazy(function: Any) -> bool:
    flags = inspect.CO_GENERATOR | inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR
    return inspect.isfunction(function) and bool(function.__code__.co_flags & flags)


def _code(value: Any) -> object:
    if inspect.isgenerator(value):
        return value.gi_code
    if inspect.iscoroutine(value):
        return value.cr_code
    return value.ag_code if inspect.isasyncgen(value) else None


def _is_unstarted(value: Any) -> bool:
    if inspect.isgenerator(value):
        return inspect.getgeneratorstate(value) == inspect.GEN_CREATED
    if inspect.iscoroutine(value):
        return inspect.getcoroutinestate(value) == inspect.CORO_CREATED
    return inspect.getasyncgenstate(value) == inspect.AGEN_CREATED
