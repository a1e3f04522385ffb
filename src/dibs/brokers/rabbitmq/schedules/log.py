"""Follows and appends to the log of schedules, on one connection's I/O thread.

A writer waits until it has read its own entry, so it sees the same result as every other reader. Writers also add
checkpoints, which bound the time for opening the log and let the server delete old segments.
"""

import asyncio
import logging
import zlib
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress

import msgspec
from pika import exceptions

from dibs.brokers.rabbitmq.amqp import codec, errors
from dibs.brokers.rabbitmq.amqp.channel import Channel, Envelope
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection, resolve
from dibs.brokers.rabbitmq.amqp.publisher import Publisher, PublishState, publish_confirmed
from dibs.brokers.rabbitmq.ledger.reader import Batch, Start, StreamAssembler, StreamReader, end_of
from dibs.brokers.rabbitmq.queues.gate_stamp import new_token
from dibs.brokers.rabbitmq.queues.topology import Names
from dibs.brokers.rabbitmq.schedules.state import Entry, Event, Staged, State
from dibs.brokers.rabbitmq.schedules.topology import log_name
from dibs.errors import BrokerUnavailable, UsageError
from dibs.schedules.records import Record

_log = logging.getLogger("dibs.rabbitmq")

#: A checkpoint follows so many events, or as many as there are schedules. A kilobyte counts as an event too.
_CHECKPOINT_EVERY = 2000
#: These keep every message under 128 KiB, because hosted servers allow little. Base64 adds a third to a part.
_PART_BYTES, _ENTRY_BYTES, _ENTRY_EVENTS = 96_000, 128_000, 500
#: How many messages from the end the search for a checkpoint starts.
_FIRST_WINDOW = 64
_NO_CHECKPOINT = (
    "The log of schedules gets no checkpoint, so it opens ever more slowly and loses schedules when it is full. "
    "Raise the server's max_message_size to 128 KiB or more. error=%s"
)


class _Checkpoint(msgspec.Struct, frozen=True, tag="checkpoint", array_like=True):
    """A part of the compressed state before `offset`."""

    nonce: str
    offset: int
    part: int
    parts: int
    data: bytes


_DECODER = msgspec.json.Decoder(Entry | _Checkpoint)


class ScheduleLog:
    """The state of the schedules, kept current while the connection lasts."""

    def __init__(self, connection: AmqpConnection, names: Names) -> None:
        self.connection = connection
        self.state = State()
        #: Set after each change, and when the log is lost.
        self.news = asyncio.Event()
        self.on_record: Callable[[Record], None] = lambda _: None
        self._names = names
        self._offset = 0
        self._since_checkpoint = 0
        self._has_warned = False
        self._error: BaseException | None = None
        self._reader: StreamReader | None = None
        self._publisher: Publisher[str] | None = None
        self._appending = asyncio.Lock()
        self._awaited: dict[str, asyncio.Future[list[UsageError] | BaseException]] = {}

    @classmethod
    async def open(cls, connection: AmqpConnection, names: Names) -> ScheduleLog:
        """Read the log from its last checkpoint. Raises AMQPError if it is missing or may not be read."""
        log, window = cls(connection, names), _FIRST_WINDOW
        end = await end_of(connection, log_name(names))
        while not await log._load(max(0, end - window), end):
            window *= 4
        return log

    @property
    def is_open(self) -> bool:
        """Whether the state is still kept current."""
        return self._error is None

    def check(self) -> None:
        """Raise the reason if the log was deleted or the connection was lost."""
        if self._error is not None:
            raise self._error

    async def catch_up(self) -> None:
        """Wait for the entries that other processes have appended until now."""
        if self._reader is not None:
            await self._reader.reach(await self._reader.end())

    async def flush(self) -> None:
        """Wait for every confirmed entry, also if this node's replica of the stream lags behind."""
        async with self._appending:
            await self._append(Entry([], new_token()))

    async def append(
        self, events: Sequence[Event], *, leader: str | None = None, ledger_offset: int = 0
    ) -> list[UsageError]:
        """Store and apply events, and return the errors of those that were refused.

        Raises:
            AMQPError, BrokerUnavailable: they may or may not be stored.
        """
        refusals = []
        async with self._appending:
            for part in _split(events):
                refusals += await self._append(Entry(part, new_token(), leader, ledger_offset))
            if events and self._since_checkpoint > max(_CHECKPOINT_EVERY, len(self.state.records)):
                await self._write_checkpoint()
        return refusals

    async def _load(self, start: int, end: int) -> bool:
        """Read from `start`, and keep following if that is early enough."""
        name, read = log_name(self._names), Batch()
        reader = await _Reader.open(
            self.connection, name, start=start or "first", on_batch=read.extend, on_closed=self._lose
        )
        try:
            await reader.reach(end)
            if checkpoint := _last_checkpoint(read, start):
                self._offset, self.state = checkpoint
            elif start:
                return False
            elif reader.missed:
                _log.error("Schedules may be lost: a retention policy has deleted their checkpoint. stream=%s", name)
            self._take(read)
            self._reader, reader.on_batch = reader, self._take
            return True
        finally:
            if self._reader is None:
                await reader.close()

    def _take(self, batch: Batch) -> None:
        for offset, body in batch:
            if offset >= self._offset:
                self._offset = offset + 1
                match _decode(body):
                    case Entry() as entry:
                        self._since_checkpoint += max(len(entry.events), len(body) // 1000)
                        self._finish(entry.nonce, self._apply(entry))
                    case _Checkpoint(part=part, parts=parts) if part == parts - 1:
                        self._since_checkpoint = 0
                    case _:
                        continue
        self.news.set()

    def _apply(self, entry: Entry) -> list[UsageError] | BaseException:
        if entry.leader not in {None, self.state.owner}:
            return BrokerUnavailable("Another worker has become the owner of the schedules.")
        refusals = []
        for event in entry.events:
            try:
                if record := self.state.apply(event, entry.ledger_offset):
                    self.on_record(record)
            except UsageError as error:
                refusals.append(error)
        return refusals

    async def _append(self, entry: Entry) -> list[UsageError]:
        if self._publisher is None or not self._publisher.channel.is_open:
            self._publisher = await Publisher[str].open(self.connection, self._on_answer, lambda: None)
            self._publisher.channel.watch(self._fail_awaited)
        self.check()
        self._awaited[entry.nonce] = asyncio.get_running_loop().create_future()
        try:
            self._publisher.publish([(_envelope(self._names, entry), entry.nonce)])
            result = await self._awaited[entry.nonce]
        finally:
            del self._awaited[entry.nonce]
        if isinstance(result, BaseException):
            raise result
        return result

    async def _write_checkpoint(self) -> None:
        data, nonce = zlib.compress(msgspec.json.encode(self.state), 1), new_token()
        pieces = [data[start : start + _PART_BYTES] for start in range(0, len(data), _PART_BYTES)]
        parts = [_Checkpoint(nonce, self._offset, index, len(pieces), piece) for index, piece in enumerate(pieces)]
        try:
            await publish(self.connection, [_envelope(self._names, part) for part in parts])
        except exceptions.ChannelClosedByBroker as error:
            if errors.size_limit_of(error) is None:
                raise
            if not self._has_warned:
                _log.warning(_NO_CHECKPOINT, errors.text_of(error))
            self._has_warned = True
        self._since_checkpoint = 0

    def _on_answer(self, nonce: str, state: PublishState) -> None:
        if state != PublishState.STORED:
            self._finish(nonce, _not_stored(log_name(self._names)))

    def _finish(self, nonce: str, result: list[UsageError] | BaseException) -> None:
        if nonce in self._awaited:
            resolve(self._awaited[nonce], result)

    def _fail_awaited(self, error: BaseException) -> None:
        for future in self._awaited.values():
            resolve(future, error)

    def _lose(self, error: BaseException) -> None:
        self._error = error
        self._fail_awaited(error)
        self.news.set()


class _Assembler(StreamAssembler):
    """Replaces the copy of a job with the event that it stands for."""

    def take(self, body: bytes) -> None:
        if body.startswith(b"{"):
            job_id = codec.decode(self.header[12:]).get("message_id", "")  # after the class and the body's size
            body = msgspec.json.encode(Entry([Staged(job_id, "sent")]))
        super().take(body)


class _Reader(StreamReader):
    def __init__(self, channel: Channel, name: str, start: Start, on_batch: Callable[[Batch], None]) -> None:
        super().__init__(channel, name, start, on_batch)
        self._assembler = _Assembler(self._take)


def envelope_to(names: Names, queue: str, body: bytes = b"") -> Envelope:
    """Return a message for one of the schedules' queues."""
    return Envelope(names.exchange, queue, codec.encode({"message_id": new_token(), "delivery_mode": 2}), body)


async def publish(connection: AmqpConnection, envelopes: Sequence[Envelope]) -> None:
    """Publish to one queue. Raises `BrokerUnavailable` unless the server confirms every message."""
    if any(state != PublishState.STORED for state in await publish_confirmed(connection, envelopes)):
        raise _not_stored(envelopes[0].routing_key)


async def announce(connection: AmqpConnection, names: Names, event: Event) -> None:
    """Append an event without reading the log."""
    await publish(connection, [_envelope(names, Entry([event]))])


def _split(events: Sequence[Event]) -> Iterator[Sequence[Event]]:
    """Yield the events in runs that each fit one entry."""
    start = size = 0
    for index, event in enumerate(events):
        length = len(msgspec.json.encode(event)) + 1
        if index > start and (size + length > _ENTRY_BYTES or index - start == _ENTRY_EVENTS):
            yield events[start:index]
            start, size = index, 0
        size += length
    if events:
        yield events[start:]


def _envelope(names: Names, entry: Entry | _Checkpoint) -> Envelope:
    return envelope_to(names, log_name(names), msgspec.json.encode(entry))


def _not_stored(queue: str) -> BrokerUnavailable:
    return BrokerUnavailable(f"Queue {queue!r} is missing, is not bound to its exchange, or has no leader.")


def _decode(body: bytes) -> Entry | _Checkpoint | None:
    with suppress(msgspec.DecodeError, UnicodeError, RecursionError):  # any program can publish to the log
        entry: Entry | _Checkpoint = _DECODER.decode(body)
        return entry
    return None


def _last_checkpoint(read: Batch, start: int) -> tuple[int, State] | None:
    """Return the offset and the state of the last complete checkpoint whose following entries were all read."""
    found: defaultdict[str, dict[int, bytes]] = defaultdict(dict)
    for _, body in reversed(read):
        if body.startswith(b'["checkpoint"') and isinstance(part := _decode(body), _Checkpoint):
            pieces = found[part.nonce]
            pieces[part.part] = part.data
            if len(pieces) == part.parts and part.offset >= start:
                with suppress(zlib.error, msgspec.DecodeError):
                    data = zlib.decompress(b"".join(pieces[index] for index in sorted(pieces)))
                    return part.offset, msgspec.json.decode(data, type=State)
    return None
