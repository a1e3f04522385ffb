"""Runs a coroutine task in an executor that was started without an event loop. Each run gets a loop of its own."""

import asyncio
import functools
from typing import Any

from msgspec.structs import replace

from dibs.current import current_job, watch_of
from dibs.execution.around import await_inside
from dibs.execution.run import Call
from dibs.model.message import now_ms
from dibs.outcome import JobInterrupted

#: Seconds between wake-ups. A time limit or a cancellation cannot interrupt a thread while its loop waits.
_WAKE_INTERVAL = 0.1


def as_sync(call: Call) -> Call:
    """Return a call of a sync function that runs the coroutine, with the users' hooks inside the loop."""
    hooks = call.hooks
    arounds = [] if hooks is None else hooks.arounds[len(hooks.integrations) :]

    async def run() -> Any:
        _keep_waking(asyncio.get_running_loop())
        job, started = current_job(), now_ms()
        try:
            if arounds:
                return await await_inside(arounds, job, call.function, call.args, call.kwargs, call.finish)
            return await call.function(*call.args, **call.kwargs)
        except Exception, JobInterrupted:
            if (steps := watch_of(job).steps) is not None:  # the end of the loop would cancel them
                await steps.await_end(started)
            raise

    function = functools.wraps(call.function)(lambda: asyncio.run(run()))
    return replace(
        call, function=function, args=(), kwargs={}, is_async=False, hooks=hooks and hooks.only_integrations()
    )


def _keep_waking(loop: asyncio.AbstractEventLoop) -> None:
    loop.call_later(_WAKE_INTERVAL, _keep_waking, loop)
