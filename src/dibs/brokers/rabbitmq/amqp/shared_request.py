"""Lets concurrent callers share a request to the server. Used on one I/O thread.

A caller only takes the answer of a request that began after its own call, so it sees everything stored before.
Errors are not shared: if a caller fails or is cancelled, the next one makes the request itself.
"""

import asyncio
from collections.abc import Awaitable, Callable

from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection


class SharedRequest[T]:
    """Makes one request at a time. The callers that arrive meanwhile share the next one."""

    def __init__(self, request: Callable[[AmqpConnection], Awaitable[T]]) -> None:
        self._request = request
        self._lock = asyncio.Lock()
        self._begun = 0
        #: The number of the last successful request, and its answer.
        self._last: tuple[int, T] | None = None

    async def run(self, connection: AmqpConnection) -> T:
        """Return the answer of a request that begins now or later."""
        begun_before = self._begun
        async with self._lock:
            if self._last is None or self._last[0] <= begun_before:
                self._begun += 1
                self._last = self._begun, await self._request(connection)
            return self._last[1]
