"""An event loop under gevent or eventlet, whose threads are greenlets and so are all one thread to asyncio.

Every greenlet would take that loop for its own. Django then refuses all queries, as it does in a coroutine.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from dibs.system.green import has_green_threads


@contextmanager
def hidden_from_other_greenlets() -> Iterator[None]:
    """Make a loop that runs in this block the running one only while this greenlet runs."""
    if not has_green_threads():
        yield
        return
    greenlet = sys.modules["greenlet"]
    own, earlier = greenlet.getcurrent(), greenlet.gettrace()
    aside: asyncio.AbstractEventLoop | None = None

    def swap(event: str, greenlets: tuple[Any, Any]) -> None:
        nonlocal aside
        if own in greenlets:
            running = asyncio._get_running_loop()  # noqa: SLF001 -- exported for implementers of loops
            asyncio._set_running_loop(aside)  # noqa: SLF001
            aside = running
        if earlier is not None:
            earlier(event, greenlets)

    greenlet.settrace(swap)
    try:
        yield
    finally:
        own = None
        if greenlet.gettrace() is swap:  # otherwise a later tracer calls this one
            greenlet.settrace(earlier)
