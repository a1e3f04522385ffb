"""pika's connection and channel, with methods that can be awaited. All of it on one I/O thread.

A method whose channel closes before its answer comes raises what closed the channel; pika itself would never
call back.
"""

from __future__ import annotations

import asyncio
import contextlib
import struct
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import msgspec
import pika
from pika import exceptions, frame, spec
from pika.adapters.asyncio_connection import AsyncioConnection
from pika.adapters.base_connection import _StreamingProtocolShim
from pika.adapters.utils.connection_workflow import AMQPConnector, AMQPConnectorSocketConnectError
from pika.channel import Channel as PikaChannel
from pika.heartbeat import HeartbeatChecker

from dibs.brokers.rabbitmq.amqp import codec as fields
from dibs.brokers.rabbitmq.amqp import errors as faults
from dibs.brokers.rabbitmq.amqp.codec import FRAME

#: Bytes asked of the socket at a time.
_READ_BYTES = 64 * 1024
#: Seconds that ending an attempt to connect may take.
_ABORT_TIMEOUT = 1.0
#: How the payloads of confirms begin.
_ACK, _NACK = (struct.pack(">I", method.INDEX) for method in (spec.Basic.Ack, spec.Basic.Nack))


class Encoded(pika.BasicProperties):
    """A received message's properties, which pika passes on unread; `fields` decodes them."""

    def __init__(self, data: bytes) -> None:
        """Hold `data`; pika's own fields stay unset."""
        self.data = data


class Confirm(NamedTuple):
    """The server's answer for published messages."""

    #: The number of the message on its channel, from 1.
    tag: int
    #: Whether it answers for all before it, too.
    is_multiple: bool
    #: Whether they are stored; else they were refused.
    is_stored: bool


class Letter(msgspec.Struct, frozen=True):
    """One message, ready to be published."""

    exchange: str
    routing_key: str
    #: The properties, as `fields.encode` returns them.
    header: bytes
    body: bytes
    id: str


class _Heartbeat(HeartbeatChecker):
    """Notices a silent peer between one and a half and three heartbeats after its last word.

    pika looks every `heartbeat + 5` seconds: twelve heartbeats late where they are a second apart.
    """

    def _start_check_timer(self) -> None:
        self._check_interval = 1.5 * self._timeout  # pyright: ignore[reportAttributeAccessIssue]
        super()._start_check_timer()


class _Connector(AMQPConnector):
    """Counts an address that no socket can be made for as one that can't be reached.

    As where IPv6 is off, or too many files are open. pika's own ends with that error, and who waits is never told.
    """

    def start(self, addr_record: Any, conn_params: Any, on_done: Any) -> None:
        try:
            super().start(addr_record, conn_params, on_done)
        except (OSError, ValueError) as error:
            self._report_completion_and_cleanup(  # pyright: ignore[reportAttributeAccessIssue]
                AMQPConnectorSocketConnectError(error, host=conn_params.host, port=conn_params.port)
            )


class Connection(AsyncioConnection):
    """A connection with shortcuts past pika: for messages that it can't read, for speed, and for broken networks.

    What is overridden and called here is private to pika: the tests of headers that its decoder raises on, of the
    number of writes, of every publish, of packets that vanish and of sockets that can't be made guard it.
    """

    #: Takes out of what is received what is not for pika, and returns the rest, in whole frames.
    sieve: Callable[[bytes], bytes] | None = None

    _transport: Any
    _connection_workflow: Any

    def __init__(self, parameters: pika.ConnectionParameters, **callbacks: Any) -> None:
        """Begin to connect; see pika's."""
        #: Takes the confirms, by the channel's number. pika's registry of callbacks costs more than all the rest of
        #: a confirm.
        self.confirms: dict[int, Callable[[Confirm], None]] = {}
        #: The beginning of a frame whose rest has not come yet.
        self._rest = b""
        self._last_channel_number = 0
        super().__init__(parameters, **callbacks)

    def write(self, frames: bytes) -> None:
        """Send whole frames: at once as far as the socket takes them, the rest through pika's buffer.

        Through the buffer alone, each burst costs a round of the event loop and two system calls more.
        """
        transport = self._transport
        if self.params.ssl_options is None and transport is not None and not transport.get_write_buffer_size():
            try:
                sent = transport._sock.send(frames)  # noqa: SLF001 -- see above
            except OSError:
                sent = 0  # full, or broken: pika's own try finds out which
            self.bytes_sent += sent
            frames = frames[sent:]
        if frames:
            self._output_marshaled_frames([frames])  # pyright: ignore[reportAttributeAccessIssue]

    def read_once(self) -> None:
        """Read once whenever there is something; pika reads until there is nothing, which costs an exception."""
        if self.params.ssl_options is not None:
            return  # TLS has a buffer of its own, of which the event loop sees nothing
        transport = self._transport

        def consume() -> None:
            try:
                received = transport._sock.recv(_READ_BYTES)  # noqa: SLF001 -- see above
            except BlockingIOError:
                return
            if not received:
                raise transport.RxEndOfFile
            self._on_data_available(received)

        transport._consume = consume  # noqa: SLF001 -- see above

    def take_received(self) -> bytes:
        """Return the part of a frame that was received, for a sieve that is put in here."""
        received, self._rest = self._rest, b""
        return received

    def abort(self) -> None:
        """End it without a word to a peer that does not answer."""
        self._terminate_stream(  # pyright: ignore[reportAttributeAccessIssue]
            exceptions.ConnectionClosedByClient(0, "The server did not answer the goodbye")
        )

    def _adapter_connect_stream(self) -> None:
        super()._adapter_connect_stream()  # pyright: ignore[reportAttributeAccessIssue]
        self._connection_workflow._connector_factory = lambda: _Connector(  # noqa: SLF001 -- see above
            lambda _: _StreamingProtocolShim(self), self._nbio
        )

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
        """Make pika's own abort what pika checks for: an exception, where it passes on the class of one."""
        done = conn_or_exc() if isinstance(conn_or_exc, type) else conn_or_exc
        super()._on_connection_workflow_done(done)  # pyright: ignore[reportAttributeAccessIssue]

    def _on_data_available(self, data_in: bytes) -> None:
        """Cut what was received into frames, and hand pika those that it can read.

        Its decoder raises on message headers that any client may send. That kills the connection, and the message
        comes again to do the same: so who receives a message decodes its properties.
        """
        self.bytes_received += len(data_in)
        received = self._rest + (data_in if self.sieve is None else self.sieve(data_in))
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


async def connect(parameters: pika.ConnectionParameters, on_lost: Callable[[BaseException], None]) -> Connection:
    """Open a connection.

    Args:
        parameters: where and how.
        on_lost: is called once, when it ends after it was open.

    Raises:
        AMQPError, ConnectionError: it could not be opened.
    """
    opened: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    over = asyncio.Event()

    def on_error(_: Any, error: object) -> None:
        over.set()
        if not opened.done():
            # Some of pika's are no AMQPError: a name that can't be resolved, a certificate that is refused.
            opened.set_exception(error if isinstance(error, exceptions.AMQPError) else ConnectionError(repr(error)))

    def on_close(_: Any, error: BaseException) -> None:
        over.set()
        on_lost(error)

    connection = Connection(
        parameters,
        on_open_callback=lambda _: _answer(opened, None),
        on_open_error_callback=on_error,
        on_close_callback=on_close,
    )
    try:
        await opened
    except asyncio.CancelledError:
        if not (connection.is_closed or connection.is_closing):
            connection.close()
        with contextlib.suppress(TimeoutError):  # pika closes the socket in turns of the loop that are to come
            await asyncio.wait_for(over.wait(), _ABORT_TIMEOUT)
        raise
    connection.read_once()
    return connection


class Channel:
    """One AMQP channel."""

    def __init__(self, connection: Connection, raw: PikaChannel) -> None:
        self.connection = connection
        #: pika's own, for the methods that `call` takes and those that have no answer.
        self.raw = raw
        #: What closed it, once it is closed.
        self.reason: Exception | None = None
        self._answers: set[asyncio.Future[Any]] = set()
        self._watchers: list[Callable[[Exception], None]] = []
        raw.add_on_close_callback(self._on_close)

    @classmethod
    async def open(cls, connection: Connection) -> Channel:
        """Open a channel on `connection`."""
        opened: asyncio.Future[PikaChannel] = asyncio.get_running_loop().create_future()
        raw = connection.channel(on_open_callback=lambda raw: _answer(opened, raw))
        channel = cls(connection, raw)
        channel._answers.add(opened)
        await opened
        channel._answers.discard(opened)
        return channel

    @property
    def is_open(self) -> bool:
        """Whether methods may still be called."""
        return self.reason is None and bool(self.raw.is_open)

    def watch(self, on_close: Callable[[Exception], None]) -> None:
        """Have `on_close` called with the reason when the channel ends, unless `close` ended it."""
        self._watchers.append(on_close)

    async def call(self, method: Callable[..., Any], **arguments: Any) -> Any:
        """Call a method of `raw` that takes a callback, and return the server's answer."""
        answer: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        self._answers.add(answer)
        try:
            method(**arguments, callback=lambda frame: _answer(answer, frame.method))
            return await answer
        finally:
            self._answers.discard(answer)

    async def cancel(self, consumers: Sequence[str]) -> None:
        """End consumers, all in one go: else what comes back from one goes to the next, and on; each is counted."""
        # The server has said of the others that they ended, and would not answer.
        known = [tag for tag in consumers if tag in self.raw.consumer_tags]
        for tag in known[:-1]:
            self.raw.basic_cancel(tag)
            # pika waits for an answer that it did not ask for.
            self.raw._cleanup_consumer_ref(tag)  # noqa: SLF001  # pyright: ignore[reportAttributeAccessIssue]
        for tag in known[-1:]:
            await self.call(self.raw.basic_cancel, consumer_tag=tag)

    async def look(self, queue: str) -> Any | None:
        """Return what the server counts in `queue`; None: there is none of that name, and the channel is closed."""
        try:
            return await self.call(self.raw.queue_declare, queue=queue, passive=True)
        except exceptions.ChannelClosedByBroker as error:
            if error.reply_code == faults.NOT_FOUND:
                return None
            raise

    async def get(self, queue: str) -> tuple[Any, Any, bytes] | None:
        """Return the next message of `queue` (method, properties, body), unacknowledged; None: it is empty."""
        answer: asyncio.Future[tuple[Any, Any, bytes] | None] = asyncio.get_running_loop().create_future()
        self._answers.add(answer)

        def on_empty(_: Any) -> None:
            _answer(answer, None)

        def on_message(_: Any, method: Any, properties: Any, body: bytes) -> None:
            _answer(answer, (method, properties, body))

        self.raw.add_callback(on_empty, [spec.Basic.GetEmpty])
        try:
            self.raw.basic_get(queue, callback=on_message)
            return await answer
        finally:
            self._answers.discard(answer)
            self.raw.connection.callbacks.remove(str(self.raw.channel_number), spec.Basic.GetEmpty, on_empty)

    async def confirm(self, on_confirm: Callable[[Confirm], None]) -> None:
        """Have the server answer for each message that is published here, from now on."""
        self.connection.confirms[self.raw.channel_number] = on_confirm
        await self.call(self.raw.confirm_delivery, ack_nack_callback=lambda _: None)  # pika never sees a confirm

    def frames(self, letters: Sequence[Letter], *, is_mandatory: bool = True) -> bytes:
        """Return what publishes letters, to be written as it is."""
        number, frame_bytes = self.raw.channel_number, self.connection.params.frame_max
        frames: list[bytes] = []
        for letter in letters:
            frames.append(fields.publish_frame(number, letter.exchange, letter.routing_key, is_mandatory))
            frames += fields.content_frames(number, letter.header, letter.body, frame_bytes)
        return b"".join(frames)

    def publish(self, letters: Sequence[Letter], behind: bytes = b"") -> None:
        """Publish letters, mandatory, in one write: pika makes three of each, and the server wakes up for each.

        Args:
            letters: which ones.
            behind: frames of another channel that go along.
        """
        self.connection.write(self.frames(letters) + behind)

    def acknowledge(self, span: int, tags: Sequence[int]) -> None:
        """Let go of deliveries, in one write: pika's way takes a turn of the loop and three system calls.

        Args:
            span: the tag up to which all are acknowledged; 0: none.
            tags: those that are acknowledged on their own.
        """
        number = self.raw.channel_number
        frames = [fields.ack_frame(number, span, is_multiple=True)] if span else []
        frames += [fields.ack_frame(number, tag) for tag in tags]
        self.connection.write(b"".join(frames))

    def give_back(self, tags: Sequence[int]) -> None:
        """Have deliveries handed out again, in one write."""
        number = self.raw.channel_number
        self.connection.write(b"".join(fields.give_back_frame(number, tag) for tag in tags))

    async def close(self) -> None:
        """Close it. All that was sent on it before has then been done by the server."""
        self._watchers.clear()
        if not self.is_open:
            return
        closed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._watchers.append(lambda _: _answer(closed, None))
        self.raw.close()
        await closed

    def _on_close(self, _: Any, reason: Exception) -> None:
        self.reason = reason
        self.connection.confirms.pop(self.raw.channel_number, None)
        for answer in tuple(self._answers):
            if not answer.done():
                answer.set_exception(reason)
        for watcher in tuple(self._watchers):
            watcher(reason)


def _answer(future: asyncio.Future[Any], value: Any) -> None:
    if not future.done():  # whoever waited for it may have given up
        future.set_result(value)
