"""The hooks around an executor's life: `on_start` and `on_stop`, sync, async or context managers."""

import inspect
from collections.abc import Callable, Coroutine, Sequence
from contextlib import AsyncExitStack
from typing import Any

from dibs.errors import BadTask
from dibs.execution.hooks import TakesCall, name_of
from dibs.functions.annotations import signature_of
from dibs.functions.signature import is_async

Hook = Callable[[], Any]


class Lifespan:
    """Runs the start hooks in order. At the end it runs the stop hooks and exits the context managers."""

    def __init__(self, starts: Sequence[Hook], stops: Sequence[Hook]) -> None:
        self._starts = starts
        self._stops = stops
        self._stack = AsyncExitStack()
        #: The last start hook that has returned something to await.
        self.awaited: Hook | None = None

    def find_async(self) -> Hook | None:
        """Return a hook that only an event loop can run."""
        for hook in (*self._starts, *self._stops):
            if (
                inspect.iscoroutinefunction(hook)
                or inspect.isasyncgenfunction(inspect.unwrap(hook))
                or hasattr(hook, "__aenter__")  # a class of asynchronous context managers
            ):
                return hook
        return None

    async def start(self) -> None:
        """Run the start hooks. If one raises, exit the managers that were entered."""
        try:
            for hook in self._starts:
                await self._enter(hook)
        except BaseException:
            await self._stack.aclose()
            raise

    async def stop(self) -> None:
        """Run all stop hooks, then exit the context managers in reverse order. An error is raised at the end."""
        hooks = AsyncExitStack()
        for hook in reversed(self._stops):
            hooks.push_async_callback(_call, hook)
        try:
            await hooks.aclose()
        finally:
            await self._stack.aclose()  # without the error, so a manager without `finally` cleans up too

    async def _enter(self, hook: Hook) -> None:
        made = hook()
        if inspect.isawaitable(made):
            self.awaited = hook
            await made
        elif hasattr(made, "__aenter__"):
            self.awaited = hook
            await self._stack.enter_async_context(made)
        elif hasattr(made, "__enter__"):
            self._stack.enter_context(made)


def as_enqueue_hook(hook: Callable[..., Any]) -> Callable[..., Any] | TakesCall:
    """Check an `on_enqueue` hook. It gets the call only if it cannot be called without it."""
    check_call(hook, "on_enqueue")
    takes_call = callable(hook) and not _takes(hook, 1) and _takes(hook, 2)
    check_hook(hook, argument="the headers. It may also require a second: the JobCall", count=1 + takes_call)
    return TakesCall(hook) if takes_call else hook


def check_call(hook: Callable[..., Any], kind: str) -> None:
    """Raise `BadTask` if a hook whose result is never entered has a `yield`, as below `@contextmanager`."""
    if callable(hook) and _is_generator(inspect.unwrap(hook)):
        raise BadTask(
            f"The {kind} hook {name_of(hook)} has a yield, so calling it does not run its body. Remove the yield. "
            "Only on_start and around take a context manager."
        )


def _is_generator(function: object) -> bool:
    return inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)


def check_hook(hook: Callable[..., Any], *, argument: str = "", count: int = 1) -> None:
    """Raise `BadTask` if calling a hook would fail or do nothing. A hook with an `argument` is never awaited."""
    name = name_of(hook)
    if not callable(hook):
        raise BadTask(f"This {name} is not a function, so it cannot be a hook.")
    if argument and is_async(hook):
        raise BadTask(
            f"The hook {name} is a coroutine function, but is never awaited. Use a plain function, or "
            "@asynccontextmanager for an around hook."
        )
    if argument and not _takes(hook, count):
        raise BadTask(f"The hook {name} must take one argument: {argument}.")
    if _is_generator(hook):
        raise BadTask(
            f"{name} is a generator: calling it does not run its body. Decorate it with @contextmanager or "
            "@asynccontextmanager."
        )


def _takes(hook: Callable[..., Any], count: int) -> bool:
    try:
        signature_of(hook).bind(*[None] * count)
    except TypeError:
        return False
    except ValueError:
        return True  # a built-in without a signature
    return True


async def _call(hook: Hook) -> None:
    made = hook()
    if inspect.isawaitable(made):
        await made


def finish(coroutine: Coroutine[Any, Any, None]) -> None:
    """Run a coroutine that waits for nothing, without an event loop: sync hooks need none."""
    try:
        coroutine.send(None)
    except StopIteration:
        return
    coroutine.close()
    raise RuntimeError("An on_start or on_stop hook returned an awaitable. Define the hook with `async def`.")
