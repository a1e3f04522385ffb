"""A connection that reconnects automatically, and the I/O thread that owns it.

Only that thread may use the connection. Other threads pass work to it with `post` and `run`.
"""

import asyncio
import concurrent.futures
import contextlib
import functools
import itertools
import logging
import random
import socket
import threading
from collections.abc import Callable, Coroutine
from contextvars import copy_context
from typing import Any

from pika import exceptions

from dibs.brokers.rabbitmq.amqp import errors, login
from dibs.brokers.rabbitmq.amqp.background import wait_at_most
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection, connect
from dibs.brokers.rabbitmq.amqp.loop import WAKES, Loop
from dibs.brokers.rabbitmq.amqp.shared_loop import LOOP_SCOPE, LoopScope
from dibs.errors import AccessRefused, BrokerBusy, BrokerError, BrokerUnavailable, DibsError, UsageError
from dibs.model.backoff import Backoff
from dibs.model.url import Address
from dibs.process.closing import close_at_exit
from dibs.process.deadlines import limited, wait_while_answered
from dibs.system.blocking import has_green_threads

_log = logging.getLogger("dibs.rabbitmq")

#: The pause between attempts to connect, after each host has had its first one.
_BACKOFF = Backoff(first=0.1, limit=3.0)
#: Seconds that a connection must last before the outage counts as over.
_STEADY = 3.0
#: Seconds before a fixed password that has never worked is retried unasked. The server may have had a fault.
_REFUSED_PAUSE = 30.0
#: Seconds to wait for the closing handshake, and for the I/O thread to end.
_CLOSE_TIMEOUT, _JOIN_TIMEOUT = 2.0, 3.0
_THREAD_PREFIX = "dibs-rabbitmq-"


class AmqpLink:
    """One connection at a time. Its role names the thread and the connection."""

    def __init__(
        self,
        address: Address,
        role: str,
        *,
        host: AmqpLink | None = None,
        on_open: Callable[[AmqpConnection], None] = lambda _: None,
        on_lost: Callable[[BaseException], None] = lambda _: None,
        on_refused: Callable[[AccessRefused], None] = lambda _: None,
    ) -> None:
        """Start connecting in the background. The callbacks run on the I/O thread, possibly before this returns.

        `on_open` and `on_lost` are called for each connection, and `on_refused` for each refused login.
        If `host` has a thread, this link shares it, so that calls between the two wake no other thread.

        Raises:
            UsageError: gevent has patched threads, and an event loop is already running.
        """
        _check_threads()
        self.location = address.masked
        #: Why there is no connection; None while there is one.
        self.trouble: BrokerError | None = BrokerUnavailable(f"{self.location} has not answered yet.")
        self._on_open, self._on_lost, self._on_refused = on_open, on_lost, on_refused
        self._parameters = login.parameters(address, role)
        self._login = address.login
        random.shuffle(self._parameters)  # so that the clients of a cluster spread over its nodes
        self._connection: AmqpConnection | None = None
        self._refusals = 0
        self._refused_pause = _REFUSED_PAUSE if address.login is None else 0.0
        #: Consecutive attempts without a lasting connection.
        self._failures = 0
        self._is_closing = False
        self._task: asyncio.Task[Any] | None = None
        _quieten_pika()
        shared = None if host is None else host.loop_to_share()
        self._loop: Loop = shared or Loop(_THREAD_PREFIX + role)
        self._scope = None if shared is None else LoopScope()
        #: All its work begins in this context. Only the I/O thread enters it; others use a copy.
        self._context = copy_context()
        self._context.run(LOOP_SCOPE.set, self._scope)
        #: Other threads must wait for the I/O thread through this: see `Loop.block`.
        self.block = self._loop.block
        self._news = asyncio.Event()
        self._asked = asyncio.Event()
        if self._scope is None:
            self._context.copy().run(self._loop.start, self._serve())
        else:
            self.post(self._loop.admit, self._scope, self._serve)
        close_at_exit(self)

    @property
    def is_alive(self) -> bool:
        """Whether it takes work. In a forked child it does not."""
        return self._loop.is_alive and not self._has_ended()

    def loop_to_share(self) -> Loop | None:
        """Return its loop if that has a thread."""
        return self._loop if self._loop.has_thread and self.is_alive and not self._is_closing else None

    def start_thread(self) -> bool:
        """Keep the link running between calls of `block` and `wait` too. Return False if Python is exiting."""
        return self._loop.has_thread or self._loop.start_thread()

    def check_thread(self) -> None:
        """Raise BrokerBusy on the I/O thread, which cannot wait for itself."""
        if self._loop.is_current:
            raise BrokerBusy(
                "A logging handler or finalizer called dibs on its own I/O thread. Nothing was stored. Enqueue from "
                "another thread, for example with logging.handlers.QueueListener."
            )

    def post(self, function: Callable[..., object], *arguments: Any) -> None:
        """Run `function` on the I/O thread, soon. Returns at once.

        Raises:
            DibsError: the link is closed.
        """
        if self._has_ended():
            raise self._closed()
        is_awake = LOOP_SCOPE.get() is not None and self._loop.is_current
        call_soon = self._loop.call_soon if is_awake else self._loop.call_soon_threadsafe
        try:
            call_soon(function, *arguments, context=self._context)
        except RuntimeError as error:
            raise self._closed() from error

    def waker(self, on_wake: Callable[[], object]) -> Callable[[], None]:
        """Return a thread-safe function that schedules `on_wake` on the I/O thread. It is faster than `post`.

        The function raises a DibsError if the link is closed.
        """
        receiver, sender = map(self._loop.resources.enter_context, socket.socketpair())
        receiver.setblocking(False)
        sender.setblocking(False)

        def on_readable() -> None:
            receiver.recv(WAKES)  # first, so that a later call wakes the thread again
            on_wake()

        def wake() -> None:
            try:
                sender.send(b"w")
            except BlockingIOError:
                return  # a wake-up is already pending
            except OSError as error:
                raise self._closed() from error

        self.post(self._loop.add_reader, receiver, on_readable)
        return wake

    def run[T](self, work: Callable[[AmqpConnection], Coroutine[Any, Any, T]], timeout: float, doing: str) -> T:
        """Run `work` with the connection on the I/O thread, and return its result.

        Raises:
            BrokerUnavailable: no connection or no answer within `timeout` seconds, or the connection was lost.
            AccessRefused: the login was refused, or a permission is missing.
            QueueMismatch: a queue exists with other arguments.
        """
        return self.wait(self.begin(work), timeout, doing)

    def repeat[T](self, work: Callable[[AmqpConnection], Coroutine[Any, Any, T]], timeout: float, doing: str) -> T:
        """Like `run`, for work that is safe to repeat. See `repeating`."""
        return self.run(functools.partial(self.repeating, work), timeout, doing)

    def begin[T](self, work: Callable[[AmqpConnection], Coroutine[Any, Any, T]]) -> concurrent.futures.Future[T]:
        """Start `work` as `run` does, and return a future for `wait`."""

        async def with_connection() -> T:
            return await work(await self.connected())

        self.check_thread()
        self.post(self.ask)
        return self.spawn(with_connection())

    def spawn[T](self, work: Coroutine[Any, Any, T]) -> concurrent.futures.Future[T]:
        """Start a coroutine on the I/O thread, with or without a connection. Raises as `post` does."""
        if not self._has_ended():
            with contextlib.suppress(RuntimeError):  # the loop has just closed
                return self._context.copy().run(asyncio.run_coroutine_threadsafe, work, self._loop)
        work.close()
        raise self._closed()

    def wait[T](self, future: concurrent.futures.Future[T], timeout: float, doing: str) -> T:
        """Return the result of a future from `begin`. Raises as `run` does."""
        is_done = threading.Event()
        future.add_done_callback(lambda _: is_done.set())
        least = limited(timeout)
        wait_while_answered(functools.partial(self.block, is_done.wait), timeout, self._count_received)
        try:
            return future.result(0)
        except concurrent.futures.CancelledError as error:
            raise DibsError(f"The connection to {self.location} was closed while {doing}.") from error
        except TimeoutError as error:
            future.cancel()
            if self.trouble is not None:
                raise self.trouble from error
            raise BrokerUnavailable(
                f"{self.location} did not answer within {round(least, 2):g} s while {doing}."
            ) from error
        except exceptions.AMQPError as error:
            raise errors.from_channel(error, self.location, doing) from error

    def close(self, *, is_heard: bool = True) -> None:
        """Close the connection and end its tasks and its own thread. Safe to call twice.

        Args:
            is_heard: False if the server is not reading, as in an alarm. Its answer is then not awaited.
        """
        if self._loop.is_alive:
            with contextlib.suppress(DibsError):  # another thread has just closed it
                self.post(self._begin_close, _CLOSE_TIMEOUT if is_heard else 0.0)
            if self._scope is None:
                self._loop.join(_JOIN_TIMEOUT)
            else:
                self._scope.is_closed.wait(_JOIN_TIMEOUT)

    def _has_ended(self) -> bool:
        return not self._loop.is_main_running if self._scope is None else self._scope.is_closed.is_set()

    def _count_received(self) -> int:
        connection = self._connection
        return 0 if connection is None else connection.bytes_received

    def _closed(self) -> DibsError:
        return DibsError(f"The connection to {self.location} is closed.")

    # The methods below run on the I/O thread.

    def ask(self) -> None:
        """Retry a refused login now."""
        self._asked.set()

    async def connected(self) -> AmqpConnection:
        """Wait for a connection.

        Raises:
            AccessRefused: the login was refused meanwhile.
        """
        refusals = self._refusals
        while self._connection is None:
            await self._news.wait()
            if self._refusals > refusals and self.trouble is not None:
                raise self.trouble
        return self._connection

    async def repeating[T](
        self, work: Callable[[AmqpConnection], Coroutine[Any, Any, T]], connection: AmqpConnection
    ) -> T:
        """Run `work`, and again on the next connection if this one is cut or its server shuts down meanwhile."""
        while True:
            try:
                result = await work(connection)
                if not await _was_cut(connection):  # otherwise the result may be partial
                    return result
            except exceptions.AMQPError, BrokerUnavailable:
                if not await _was_cut(connection):
                    raise
            while self._connection is connection:  # `_use` learns of the loss in this turn of the loop or the next
                await asyncio.sleep(0)
            connection = await self.connected()

    async def _serve(self) -> None:
        self._task = asyncio.current_task()
        hosts = itertools.cycle(self._parameters)
        while not self._is_closing:
            lost: asyncio.Future[BaseException] = self._loop.create_future()
            try:
                connection = await connect(next(hosts), lost.set_result, self._login)
            except (exceptions.AMQPError, ConnectionError) as error:
                cause = error.__cause__  # a `BrokerError` if the app could not supply the password
                await self._on_unreachable(
                    cause if isinstance(cause, BrokerError) else errors.from_login(error, self.location)
                )
                continue
            await self._use(connection, lost)
            if not self._is_closing:
                await self._pause()

    async def _use(self, connection: AmqpConnection, lost: asyncio.Future[BaseException]) -> None:
        """Make the connection available until it is lost."""
        self._connection, self.trouble = connection, None
        self._refused_pause = 0.0
        self._tell()
        self._on_open(connection)
        steady = self._loop.call_later(_STEADY, self._end_outage)
        reason = await asyncio.shield(lost)
        steady.cancel()
        self._connection = None
        self.trouble = errors.from_channel(reason, self.location, "connected")
        self._on_lost(reason)

    def _end_outage(self) -> None:
        if self._failures:
            with contextlib.suppress(DibsError):  # see `_pause`
                _log.info("Connected to RabbitMQ again. broker=%s", self.location)
        self._failures = 0

    async def _on_unreachable(self, trouble: BrokerError) -> None:
        self.trouble = trouble
        if isinstance(trouble, AccessRefused):
            self._refusals += 1
            self._asked.clear()
            self._tell()
            self._on_refused(trouble)
            await wait_at_most(self._asked, self._refused_pause)
        await self._pause()

    async def _pause(self) -> None:
        """Wait before the next attempt, once every host has been tried."""
        self._failures += 1
        if self._failures == 1 and not isinstance(self.trouble, AccessRefused):
            with contextlib.suppress(DibsError):  # a logging handler that enqueues must not end the link
                # Operators match this wording.
                _log.warning("No connection to RabbitMQ; trying on. error=%s", self.trouble)
        if (rounds := self._failures - len(self._parameters)) >= 0:
            await asyncio.sleep(_BACKOFF.delay_after(rounds + 1))

    def _tell(self) -> None:
        """Wake the current callers of `connected`."""
        self._news.set()
        self._news = asyncio.Event()

    def _begin_close(self, timeout: float) -> None:
        if self._is_closing:
            return
        self._is_closing = True
        if self._connection is not None and self._connection.is_open:
            self._connection.close()
            self._loop.call_later(timeout, self._connection.abort)  # the answer may never come
        elif self._task is not None:
            self._task.cancel()


async def _was_cut(connection: AmqpConnection) -> bool:
    """Tell whether a connection has ended, unless by an error that a request has caused and would cause again."""
    if connection.is_open:
        return False
    await connection.ended.wait()
    return errors.code_of(connection.reason) in {0, errors.CONNECTION_FORCED}


def _check_threads() -> None:
    """Refuse a second event loop under gevent, whose threads are all one thread to asyncio."""
    if not has_green_threads():
        return
    has_loop = any(thread.name.startswith(_THREAD_PREFIX) for thread in threading.enumerate())
    if has_loop or asyncio._get_running_loop() is not None:  # noqa: SLF001 -- exported for implementers of loops
        raise UsageError(
            "Under gevent or eventlet, a process can enqueue and cancel jobs on RabbitMQ, but cannot "
            "read their status or results, or run them. That needs a second real thread. Use threads "
            "instead, as with `gunicorn -k gthread`."
        )


def _quieten_pika() -> None:
    """Silence pika, which logs about ten errors per lost connection, unless the user has set its log level."""
    logger = logging.getLogger("pika")
    if logger.level == logging.NOTSET:
        logger.setLevel(logging.CRITICAL)
