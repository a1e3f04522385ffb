"""pika's connection, adapted for speed and for broken networks. Used on one I/O thread.

This is the only module that uses pika's private attributes. Review it before you allow a newer pika.
"""

import asyncio
import contextlib
import re
import struct
from collections.abc import Callable
from typing import Any, NamedTuple, cast

import pika
from pika import exceptions, frame, spec
from pika.adapters.asyncio_connection import AsyncioConnection
from pika.adapters.base_connection import _StreamingProtocolShim
from pika.adapters.utils.connection_workflow import AMQPConnector, AMQPConnectorSocketConnectError
from pika.heartbeat import HeartbeatChecker

from dibs.brokers.rabbitmq.amqp.codec import FRAME
from dibs.brokers.rabbitmq.amqp.login import with_password
from dibs.model.url import Login

#: Bytes asked of the socket at a time.
_READ_BYTES = 64 * 1024
#: Seconds that ending an attempt to connect may take.
_ABORT_TIMEOUT = 1.0
#: Bodies up to this size are published without a storage check. Amazon MQ allows twice as much by default.
_SAFE_BYTES = 256 * 1024
#: How the payloads of confirms begin.
_ACK, _NACK = (struct.pack(">I", method.INDEX) for method in (spec.Basic.Ack, spec.Basic.Nack))


class Encoded(pika.BasicProperties):
    """A received message's properties, which pika passes on unread. `codec` decodes them."""

    def __init__(self, data: bytes) -> None:
        self.data = data


class Confirm(NamedTuple):
    """The server's answer for published messages."""

    #: The number of the message on its channel, from 1.
    tag: int
    #: Whether it also answers all earlier messages.
    is_multiple: bool
    #: False if the server refused them.
    is_stored: bool


class _Heartbeat(HeartbeatChecker):
    """Detects a silent peer after 1.5 to 3 heartbeats. pika checks only every `heartbeat + 5` seconds."""

    def _start_check_timer(self) -> None:
        self._check_interval = 1.5 * self._timeout  # pyright: ignore[reportAttributeAccessIssue]
        super()._start_check_timer()


class _Connector(AMQPConnector):
    """Treats a failure to create a socket as an unreachable address.

    This happens if IPv6 is off or too many files are open. pika's connector would never call back.
    """

    def __init__(self, connection: AmqpConnection, services: Any) -> None:
        super().__init__(lambda _: _StreamingProtocolShim(connection), services)
        self._connection = connection

    def start(self, addr_record: Any, conn_params: Any, on_done: Any) -> None:
        # pika cannot cancel a name lookup that has just finished. It would open a socket now and never close it.
        if self._connection.is_closing:
            return
        try:
            super().start(addr_record, conn_params, on_done)
        except (OSError, ValueError) as error:
            self._report_completion_and_cleanup(  # pyright: ignore[reportAttributeAccessIssue]
                AMQPConnectorSocketConnectError(error, host=conn_params.host, port=conn_params.port)
            )


class AmqpConnection(AsyncioConnection):
    """A connection that bypasses pika for message headers, confirms and writes."""

    #: Removes deliveries from the received bytes and returns the other frames.
    frame_filter: Callable[[bytes], bytes] | None = None

    _transport: Any
    _connection_workflow: Any

    def __init__(self, parameters: pika.ConnectionParameters, **callbacks: Any) -> None:
        #: The handler of confirms for each channel number. pika's callback registry is too slow for them.
        self.confirms: dict[int, Callable[[Confirm], None]] = {}
        #: An incomplete frame.
        self._rest = b""
        self._last_channel_number = 0
        #: Set once the socket is closed.
        self.ended = asyncio.Event()
        #: Why the open connection has ended.
        self.reason: BaseException | None = None
        #: The server's `max_message_size`, once it has refused a body, and the largest size that needs no check.
        self.size_limit: int | None = None
        self.tried_bytes = _SAFE_BYTES
        self.trying_size = asyncio.Lock()
        #: See `Address.login`.
        self.login: Login | None = None
        super().__init__(parameters, **callbacks)

    @property
    def version(self) -> str:
        """The server's version."""
        return str((self.server_properties or {}).get("version", "0"))

    @property
    def release(self) -> tuple[int, ...]:
        """The server's major and minor version."""
        return tuple(int(part) for part in re.findall(r"\d+", self.version)[:2])

    def knows_size(self, size_bytes: int) -> bool:
        """Tell whether it is known if a body of this size fits. See `storage_check.try_size`."""
        return size_bytes <= self.tried_bytes or self.size_limit is not None

    async def open_another(self) -> AmqpConnection:
        """Open another connection to the same node. Raises as `connect` does."""
        return await connect(cast("pika.ConnectionParameters", self.params), lambda _: None, self.login)

    def watch_alarms(self, on_blocked: Callable[[str], object], on_unblocked: Callable[[], object] = bool) -> None:
        """Call `on_blocked` with the reason when the server blocks publishing, and `on_unblocked` when that ends."""
        self.add_on_connection_blocked_callback(lambda _, blocked: on_blocked(str(blocked.method.reason)))
        self.add_on_connection_unblocked_callback(lambda *_: on_unblocked())

    def forget_consumer(self, channel: int, consumer_tag: str) -> None:
        """Forget a consumer that was cancelled with `nowait`. pika would wait for an answer that never comes."""
        self._channels[channel]._cleanup_consumer_ref(consumer_tag)  # noqa: SLF001  # pyright: ignore[reportAttributeAccessIssue]

    def write(self, frames: bytes) -> None:
        """Write whole frames directly to the socket, and buffer the bytes that it does not accept.

        pika's buffer costs a turn of the event loop and two more system calls per write.
        """
        transport = self._transport
        if self.params.ssl_options is None and transport is not None and not transport.get_write_buffer_size():
            try:
                sent = transport._sock.send(frames)  # noqa: SLF001
            except OSError:
                sent = 0  # full or broken; pika's own write finds out which
            self.bytes_sent += sent
            frames = frames[sent:]
        if frames:
            self._output_marshaled_frames([frames])  # pyright: ignore[reportAttributeAccessIssue]

    def read_once(self) -> None:
        """Read once per readable event. pika reads until the socket is empty, which costs an exception."""
        if self.params.ssl_options is not None:
            return  # TLS has a buffer of its own, of which the event loop sees nothing
        transport = self._transport

        def consume() -> None:
            try:
                received = transport._sock.recv(_READ_BYTES)  # noqa: SLF001
            except BlockingIOError:
                return
            if not received:
                raise transport.RxEndOfFile
            self._on_data_available(received)

        transport._consume = consume  # noqa: SLF001

    def take_received(self) -> bytes:
        """Remove and return the incomplete frame, for a new frame filter."""
        received, self._rest = self._rest, b""
        return received

    async def shut_down(self, timeout: float) -> None:
        """Close the connection in any state, and wait until its socket is closed. Abort after `timeout` seconds."""
        if not (self.is_closed or self.is_closing):
            self.close()
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(timeout):
                    await self.ended.wait()
        finally:
            self.abort()
            await asyncio.sleep(0)  # pika closes the socket in the loop's next turn

    def abort(self, reason: str = "The server did not answer the request to close") -> None:
        """Close the socket without the closing handshake, and without cancelling consumers. Safe to call twice."""
        if self._transport is None:
            return
        self._terminate_stream(  # pyright: ignore[reportAttributeAccessIssue]
            exceptions.ConnectionClosedByClient(0, reason)
        )

    def _adapter_connect_stream(self) -> None:
        super()._adapter_connect_stream()  # pyright: ignore[reportAttributeAccessIssue]
        self._connection_workflow._connector_factory = lambda: _Connector(self, self._nbio)  # noqa: SLF001

    def _next_channel_number(self) -> int:
        """Take the numbers in turn, so that late frames for a closed channel do not reach its successor."""
        limit = self.params.channel_max
        for step in range(limit):
            number = (self._last_channel_number + step) % limit + 1
            if number not in self._channels:
                self._last_channel_number = number
                return number
        raise exceptions.NoFreeChannels

    def _deliver_frame_to_channel(self, value: Any) -> None:
        """Drop frames that were in flight when their channel closed. The server has requeued those messages."""
        if value.channel_number in self._channels:
            super()._deliver_frame_to_channel(value)

    def _create_heartbeat_checker(self) -> HeartbeatChecker:
        return _Heartbeat(self, self.params.heartbeat)

    def _on_connection_workflow_done(self, conn_or_exc: Any) -> None:
        """Instantiate the error if pika reports an abort as a class. pika checks for an instance."""
        done = conn_or_exc() if isinstance(conn_or_exc, type) else conn_or_exc
        super()._on_connection_workflow_done(done)  # pyright: ignore[reportAttributeAccessIssue]

    def _on_data_available(self, data_in: bytes) -> None:
        """Split the received bytes into frames and dispatch them, leaving message properties undecoded.

        pika's decoder raises on some valid headers. That closes the connection again at each redelivery.
        """
        self.bytes_received += len(data_in)
        received = self._rest + (data_in if self.frame_filter is None else self.frame_filter(data_in))
        begin, size = 0, len(received)
        while size - begin >= FRAME.size:
            kind, channel, length = FRAME.unpack_from(received, begin)
            payload, end = begin + FRAME.size, begin + FRAME.size + length + 1
            if end > size:
                break
            if kind == spec.FRAME_HEADER:
                body_bytes = struct.unpack_from(">Q", received, payload + 4)[0]
                self._process_frame(frame.Header(channel, body_bytes, Encoded(received[payload + 12 : end - 1])))
            elif kind == spec.FRAME_METHOD and received[payload : payload + 4] in (_ACK, _NACK):
                tag, is_multiple = struct.unpack_from(">Q?", received, payload + 4)
                is_stored = received[payload : payload + 4] == _ACK
                if on_confirm := self.confirms.get(channel):
                    on_confirm(Confirm(tag, is_multiple=is_multiple, is_stored=is_stored))
            else:
                _, value = frame.decode_frame(received[begin:end])
                if value is not None:
                    self._process_frame(value)
            begin = end
        self._rest = received[begin:]


async def connect(
    parameters: pika.ConnectionParameters, on_lost: Callable[[BaseException], None], login: Login | None = None
) -> AmqpConnection:
    """Open a connection. `on_lost` is called once, when the open connection ends.

    Raises:
        AMQPError, ConnectionError: it could not be opened.
    """
    opened: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def on_error(_: Any, error: object) -> None:
        connection.ended.set()
        if not opened.done():
            # Failed name lookups and rejected certificates are not AMQPErrors.
            opened.set_exception(error if isinstance(error, exceptions.AMQPError) else ConnectionError(repr(error)))

    def on_close(_: Any, error: BaseException) -> None:
        connection.reason = error
        connection.ended.set()
        on_lost(error)

    connection = AmqpConnection(
        await with_password(parameters, login),
        on_open_callback=lambda _: resolve(opened, None),
        on_open_error_callback=on_error,
        on_close_callback=on_close,
    )
    connection.login = login
    try:
        await opened
    except asyncio.CancelledError:
        await connection.shut_down(_ABORT_TIMEOUT)
        raise
    connection.read_once()
    return connection


def resolve(future: asyncio.Future[Any], value: Any) -> None:
    """Set a future's result, unless the future is done or cancelled."""
    if not future.done():
        future.set_result(value)
