"""Extracts the deliveries of chosen channels from a connection's bytes before pika parses them.

pika builds three objects per message and copies its buffer for each frame, which limits it to about 8,000 messages a
second. All other frames reach pika unchanged.
"""

import struct

from dibs.brokers.rabbitmq.amqp.codec import FRAME
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection

_METHOD, _HEADER, _BODY = 1, 2, 3
_DELIVER = b"\x00\x3c\x00\x3c"
_SIZE = struct.Struct(">Q")


class Assembler:
    """Assembles one channel's messages. The channel must not receive returns or answers to `basic.get`."""

    def __init__(self) -> None:
        #: The arguments of the newest `basic.deliver`.
        self.method = b""
        #: Its header frame's payload.
        self.header = b""
        #: The number of body bytes still missing, and the parts received.
        self._left = 0
        self._pieces: list[bytes] = []

    @property
    def tag(self) -> int:
        """The delivery tag of the newest message, which may be incomplete."""
        return _SIZE.unpack_from(self.method, 1 + self.method[0])[0] if self.method else 0

    def begin(self, header: bytes) -> None:
        """Take the header frame's payload."""
        self.header = header
        self._left = _SIZE.unpack_from(header, 4)[0]
        if not self._left:
            self.take(b"")

    def add(self, piece: bytes) -> None:
        """Take a body frame's payload."""
        self._left -= len(piece)
        if self._left > 0:
            self._pieces.append(piece)
            return
        if self._pieces:
            piece = b"".join((*self._pieces, piece))
            self._pieces.clear()
        self.take(piece)

    def take(self, body: bytes) -> None:
        """Collect a complete message."""
        raise NotImplementedError

    def flush(self) -> None:
        """Pass on the collected messages. Called once per read from the socket."""
        raise NotImplementedError


class FrameFilter:
    """Routes one connection's frames to the assemblers of their channels."""

    def __init__(self, connection: AmqpConnection) -> None:
        self._connection = connection
        self._assemblers: dict[int, Assembler] = {}
        #: An incomplete frame.
        self._rest = connection.take_received()
        connection.frame_filter = self

    @classmethod
    def of(cls, connection: AmqpConnection) -> FrameFilter:
        """Return the connection's filter, and install it on first use."""
        return connection.frame_filter if isinstance(connection.frame_filter, cls) else cls(connection)

    def put(self, channel: int, assembler: Assembler) -> None:
        """Route this channel's deliveries to an assembler."""
        self._assemblers[channel] = assembler

    def remove(self, channel: int) -> None:
        """Leave the channel to pika again."""
        self._assemblers.pop(channel, None)

    def __call__(self, data: bytes) -> bytes:
        """Process received bytes and return the frames that are left for pika."""
        buffer = self._rest + data if self._rest else data
        assemblers, unpack = self._assemblers, FRAME.unpack_from
        offset, size = 0, len(buffer)
        others: list[bytes] = []
        fed: dict[Assembler, None] = {}
        while size - offset >= 7:
            kind, channel, length = unpack(buffer, offset)
            end = offset + length + 8
            if end > size:
                break
            assembler = assemblers.get(channel)
            if assembler is None:
                others.append(buffer[offset:end])
            elif kind == _BODY:
                assembler.add(buffer[offset + 7 : end - 1])
                fed[assembler] = None
            elif kind == _HEADER:
                assembler.begin(buffer[offset + 7 : end - 1])
                fed[assembler] = None
            elif buffer[offset + 7 : offset + 11] == _DELIVER:
                assembler.method = buffer[offset + 11 : end - 1]
            else:
                others.append(buffer[offset:end])
            offset = end
        self._rest = buffer[offset:]
        for assembler in fed:
            assembler.flush()
        if not assemblers:  # the filter is no longer needed
            self._connection.frame_filter = None
            others.append(self._rest)
        return b"".join(others)
