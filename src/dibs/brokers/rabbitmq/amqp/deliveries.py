"""Reads one channel's deliveries directly from its frames, in batches."""

from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from dibs.brokers.rabbitmq.amqp.channel import Channel
from dibs.brokers.rabbitmq.amqp.frames import Assembler, FrameFilter

#: How many cancelled consumers are remembered.
_MEMORY = 1000
#: The offset of the properties in a header frame, after class, weight and body size.
_PROPERTIES = 12


class RawDelivery(NamedTuple):
    """A delivered message."""

    queue: str
    #: The number that was given to `expect` for its consumer.
    generation: int
    #: Its delivery tag.
    tag: int
    is_redelivered: bool
    #: In wire form.
    properties: bytes
    body: bytes


class DeliveryReader(Assembler):
    """Collects the deliveries of one channel."""

    def __init__(self, channel: Channel, on_batch: Callable[[list[RawDelivery]], None]) -> None:
        """Call `on_batch` with the deliveries of each read from the socket, in order."""
        super().__init__()
        self._channel = channel
        self._on_batch = on_batch
        self._batch: list[RawDelivery] = []
        #: The queue and generation of each consumer tag.
        self._ways: dict[bytes, tuple[str, int]] = {}
        #: The most recently cancelled consumers.
        self._ended: deque[bytes] = deque()
        number = channel.raw.channel_number
        frame_filter = FrameFilter.of(channel.connection)
        frame_filter.put(number, self)
        channel.watch(lambda _: frame_filter.remove(number))

    def expect(self, consumer_tag: str, queue: str, generation: int) -> None:
        """Register a consumer. Call it before `basic.consume`."""
        self._ways[consumer_tag.encode()] = queue, generation

    def end(self, consumer_tag: str) -> None:
        """Mark a consumer as cancelled, and forget it later.

        A busy quorum queue still delivers after the cancel. Requeueing such a message unseen would raise its delivery
        count, which would be read as a worker's death.
        """
        self._ended.append(consumer_tag.encode())
        if len(self._ended) > _MEMORY:
            self._ways.pop(self._ended.popleft(), None)

    def take(self, body: bytes) -> None:
        method = self.method
        end = 1 + method[0]
        tag = int.from_bytes(method[end : end + 8], "big")
        way = self._ways.get(method[1:end])
        if way is None:
            self._channel.raw.basic_reject(tag)
        else:
            self._batch.append(RawDelivery(*way, tag, method[end + 8] & 1 == 1, self.header[_PROPERTIES:], body))

    def flush(self) -> None:
        if self._batch:
            batch, self._batch = self._batch, []
            self._on_batch(batch)
