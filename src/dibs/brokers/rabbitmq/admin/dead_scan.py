"""Scans a queue's dead letters from oldest to newest, on its own connection.

A scan holds all that it reads. At the end it puts the letters back in order, without using up a delivery limit
(`copier.py`). If it is killed, the server requeues them and counts one delivery. A concurrent scan would see only
some letters, so it waits for the first.

Jobs may die during a scan, so it cannot wait until no letter arrives. It reads in rounds, each of the letters that
the server counts at its start. One round is not enough: the count can lag, and requeued letters and those of a higher
priority overtake the others. So a scan ends when it has once emptied the queue, or else after `_ROUNDS`.
"""

import asyncio
import contextlib
import hashlib
import time
from collections import Counter
from collections.abc import Collection, Iterator
from functools import partial
from types import TracebackType

import msgspec
from pika import exceptions

from dibs.brokers.rabbitmq.admin import verbatim
from dibs.brokers.rabbitmq.admin.browser import Browsed, Browser, Receipt, requeue_all
from dibs.brokers.rabbitmq.admin.copier import Copier
from dibs.brokers.rabbitmq.amqp import codec, errors
from dibs.brokers.rabbitmq.amqp.channel import CLASSIC, MAX_PREFETCH, Channel, request
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.amqp.link import AmqpLink
from dibs.brokers.rabbitmq.amqp.probe import Probe
from dibs.brokers.rabbitmq.queues import wire
from dibs.brokers.rabbitmq.queues.topology import Names, counts_requeues
from dibs.errors import BrokerBusy, BrokerError, UnknownQueue
from dibs.model.url import Address
from dibs.text.notices import warn

#: The most letters in a batch.
_BATCH = 500
#: How many letters a window has at first, and about how many bytes it may have.
_FIRST_WINDOW = 100
_WINDOW_BYTES = 16 * 1024 * 1024
#: Windows double up to this size, then grow by a quarter of the letters read. With more than 32 windows, the server
#: no longer requeues in order.
_DOUBLED = 4000
#: The same limit for a scan that deletes.
_DELETED = 1000
#: The most rounds of a scan that cannot keep up with new letters.
_ROUNDS = 8
#: Later rounds have room for this many more letters than were counted, doubled each time, so as to empty the queue.
_ROOM = 8
#: Seconds after which new letters no longer keep a window open, if the queue is empty.
_PATIENCE = 1.0
#: Seconds between attempts to get the lock.
_PAUSE = 0.05


class DeadScan(contextlib.AbstractContextManager["DeadScan"]):
    """A scan that lasts for one `with` block."""

    def __init__(
        self, queue: str, names: Names, address: Address, *, deletes: bool, may_declare: bool, timeout: float
    ) -> None:
        """Connect and, if `may_declare`, lock the dead letters.

        `deletes` says whether the caller will delete some. `timeout` applies to each step and to the lock, in
        seconds.
        """
        self._queue = queue
        self._names = names
        self._name = names.dead(queue)
        self._timeout = timeout
        self._doing = f"reading the dead letters of {queue!r}"
        #: A scan that deletes has one channel per window, because the server searches all of a channel's messages for
        #: each acknowledgement. Its windows may be requeued out of order.
        self._channels: list[Channel] = []
        self._is_channel_unused = True
        self._deletes = deletes
        self._browser = Browser(self._name)
        #: The browser's count at which the current round is complete, and the number of complete rounds.
        self._round_end = self._rounds = 0
        self._has_emptied = False
        self._is_over = False
        self._nameless: Counter[str] = Counter()
        #: Digests of the letters that dibs published, by which a duplicate is recognised.
        self._seen: set[bytes] = set()
        self._has_unconfirmed_deletions = False
        self._copier: Copier | None = None
        self._link = AmqpLink(address, "dead-letters")
        try:
            self._link.run(self._open, timeout, self._doing)
            if may_declare:
                self._link.run(self._lock, timeout * 2, self._doing)
        except BaseException:
            self._close()
            raise

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Put the remaining letters back. They keep their order unless the scan failed."""
        try:
            if kind is None or kind is GeneratorExit:  # the latter: the caller has seen enough
                with contextlib.suppress(BrokerError):  # only the order is at stake
                    while not self._may_end():
                        self._read_window()
                        self._link.run(self._skip_arrived, self._timeout, self._doing)
        finally:
            try:
                self._put_back()
            finally:
                self._close()

    def batches(self) -> Iterator[list[tuple[Receipt, wire.Received]]]:
        """Yield the letters with their receipts, oldest first. At the end, all deletions are confirmed."""
        while batch := self._next_batch():
            letters = {arrival.receipt: self._decode(arrival) for arrival in batch}
            duplicates = {hold for hold, received in letters.items() if self._is_duplicate(received)}
            self.delete(duplicates)
            yield [(hold, received) for hold, received in letters.items() if hold not in duplicates]
        self._finish_deleting()

    def delete(self, holds: Collection[Receipt]) -> None:
        """Delete these letters."""
        if holds:
            self._has_unconfirmed_deletions = True
            self._link.run(partial(self._acknowledge, holds), self._timeout, self._doing)

    def _next_batch(self) -> list[Browsed]:
        while not self._browser.arrived and not self._is_over:
            self._read_window()
        return self._link.run(self._take, self._timeout, self._doing)

    def _read_window(self) -> None:
        """Read the next window in short steps, so that the timeout ends only a wait in which nothing arrives."""
        enough = self._link.run(self._open_window, self._timeout, self._doing)
        if enough is not None:
            fill = partial(self._fill, enough, time.monotonic() + _PATIENCE)
            while self._link.run(fill, self._timeout, self._doing):
                pass
            self._link.run(partial(self._close_window, enough), self._timeout, self._doing)

    def _may_end(self) -> bool:
        """Tell whether ending now keeps the order.

        The server keeps requeued messages in a separate list at the front and appends to it, so a scan must read that
        whole list. Copies go to the end of the queue, so a scan that copies must read every letter.
        """
        return self._is_over or not self._browser.count or (self._browser.is_fresh and self._copier is None)

    def _finish_deleting(self) -> None:
        if self._has_unconfirmed_deletions:
            for channel in self._channels:
                self._link.run(partial(self._confirm_deletions, channel), self._timeout, self._doing)
            self._has_unconfirmed_deletions = False

    def _put_back(self) -> None:
        if not any(channel.is_open for channel in self._channels):
            return  # the server has requeued all of it
        try:
            self._finish_deleting()
            self._link.run(self._skip_arrived, self._timeout, self._doing)
            while self._copier and self._link.run(self._copier.replace_batch, self._timeout, self._doing):
                pass
            for channel in self._channels:
                self._link.run(partial(self._requeue, channel), self._timeout, self._doing)
        except BrokerError as error:
            warn(f"Reading the dead letters of {self._queue!r} counted towards their delivery limit. {error}")

    def _close(self) -> None:
        self._link.close()
        if self._copier is not None:
            self._copier.close()

    def _is_duplicate(self, received: wire.Received) -> bool:
        """Tell whether an identical letter came before, as it does after a scan was killed while it made copies."""
        if received.marks.put is None:
            return False  # another program may have sent the same message twice
        if self._copier is None or not all(channel.is_open for channel in self._channels):
            return False  # it may be the same letter, redelivered, and no copy would take its place
        content = msgspec.msgpack.encode([received.message, received.marks.put], order="deterministic")
        digest = hashlib.blake2b(content, digest_size=16).digest()
        is_seen = digest in self._seen
        self._seen.add(digest)
        return is_seen

    def _decode(self, arrival: Browsed) -> wire.Received:
        data, body = arrival.properties, arrival.body
        is_lost = self._name == self._names.lost_queue  # then each has its own queue
        queue = self._names.undelayed(arrival.routing_key) if is_lost else self._queue
        return wire.decode(data, body, queue, redelivered=True, make_id=partial(self._make_id, data, body))

    def _make_id(self, data: bytes, body: bytes) -> str:
        """Return an id for a letter whose sender gave it none: the same one at each scan, so that it can be named.

        Letters with the same content are numbered. It does not matter which of them has which number.
        """
        properties = codec.decode(verbatim.copy_of(data, lowers_priority=True))
        properties["headers"] = dict(sorted(properties["headers"].items()))
        content = repr(properties).encode("utf-8", "backslashreplace") + body
        digest = hashlib.blake2b(content, digest_size=8).hexdigest()
        self._nameless[digest] += 1
        return f"nameless-{digest}-{self._nameless[digest]}"

    # The methods below run on the I/O thread.

    async def _lock(self, connection: AmqpConnection) -> None:
        """Wait for other scans. The lock is an exclusive queue, which disappears with its connection."""
        name = self._names.walk(self._queue)
        deadline = asyncio.get_running_loop().time() + self._timeout
        while True:
            try:
                await request(connection, "queue_declare", queue=name, exclusive=True, arguments=CLASSIC)
            except exceptions.ChannelClosedByBroker as error:
                if error.reply_code == errors.ACCESS_REFUSED:
                    return  # without the right to declare it goes on unguarded
                if error.reply_code != errors.LOCKED:
                    raise
            else:
                return
            if asyncio.get_running_loop().time() > deadline:
                raise BrokerBusy(
                    f"Another process has been reading the dead letters of {self._queue!r} at {self._link.location} "
                    f"for {self._timeout:g} s. Only one can read them at a time. Try again later."
                )
            await asyncio.sleep(_PAUSE)

    async def _open(self, connection: AmqpConnection) -> None:
        if await Probe().depth(connection, self._name) is None:
            raise UnknownQueue(f"There is no queue {self._queue!r} in {self._link.location}.")
        if counts_requeues(connection):
            self._copier = await Copier.open(connection, self._names, self._name)
        self._channels.append(await Channel.open(connection))

    async def _take(self, _: AmqpConnection) -> list[Browsed]:
        return self._pop(_BATCH)

    async def _skip_arrived(self, _: AmqpConnection) -> None:
        self._pop(len(self._browser.arrived))

    def _pop(self, most: int) -> list[Browsed]:
        batch = [self._browser.arrived.popleft() for _ in range(min(most, len(self._browser.arrived)))]
        if self._copier is not None:
            for arrival in batch:
                self._copier.add(arrival)
        return batch

    async def _open_window(self, connection: AmqpConnection) -> int | None:
        """Start a consumer, and return the browser's count at which it is full, or None if no letter is counted."""
        browser = self._browser
        self._channels[-1].check()
        if browser.count >= self._round_end:
            waiting = await self._channels[-1].count(self._name)
            if not waiting:
                self._is_over = not await self._poll(connection)  # only this proves it
                return None
            self._round_end = browser.count + waiting + (_ROOM << self._rounds if self._rounds else 0)
        if self._deletes:
            await self._ensure_unused_channel(connection)
        window = min(self._next_window(), self._round_end - browser.count)
        enough = browser.count + window
        self._is_channel_unused = False
        await browser.subscribe(self._channels[-1], window)
        if self._rounds and not await self._channels[-1].count(self._name):
            self._has_emptied = True
        return enough

    async def _poll(self, connection: AmqpConnection) -> bool:
        """Fetch one letter, if there is one. It will be requeued ahead of those of its channel's consumers."""
        await self._ensure_unused_channel(connection)
        return await self._browser.poll(self._channels[-1])

    async def _ensure_unused_channel(self, connection: AmqpConnection) -> None:
        if not self._is_channel_unused:
            self._channels.append(await Channel.open(connection))
            self._is_channel_unused = True

    async def _fill(self, enough: int, patient_until: float, _: AmqpConnection) -> bool:
        """Wait for some letters of the window, and return False once it is full or the queue was empty."""
        browser, channel = self._browser, self._channels[-1]
        while browser.count < enough and not await browser.wait(channel, enough - browser.count):
            # A delivery may still come from another node.
            if not await browser.has_more(channel) and not await browser.wait(channel, 1):
                return False
        if browser.count >= enough:
            return False
        return time.monotonic() < patient_until or await channel.count(self._name) > 0 or await browser.poll(channel)

    async def _close_window(self, enough: int, connection: AmqpConnection) -> None:
        """Cancel the consumer. It would receive more after each deletion, and disturb the order of the requeue."""
        browser = self._browser
        browser.unsubscribe(self._channels[-1])
        if browser.count < enough:  # the server requeues the letters that were on their way
            await self._channels[-1].round_trip()
            self._is_over = not await self._poll(connection) or browser.is_fresh
            self._round_end = 0
        elif browser.count >= self._round_end and browser.is_fresh:  # else more requeued letters may follow
            self._rounds += 1
            self._is_over = self._has_emptied or self._rounds == _ROUNDS

    def _next_window(self) -> int:
        count = self._browser.count
        if not count:
            return _FIRST_WINDOW
        most = max(_DELETED, count // 50) if self._deletes else max(_DOUBLED, count // 4)
        return max(1, min(count, most, self._browser.fitting(_WINDOW_BYTES), MAX_PREFETCH))

    async def _confirm_deletions(self, channel: Channel, _: AmqpConnection) -> None:
        await self._browser.flush_acknowledgements(channel)

    async def _acknowledge(self, holds: Collection[Receipt], _: AmqpConnection) -> None:
        for channel, tag in holds:
            channel.check()
            channel.raw.basic_ack(tag)
        if self._copier is not None:
            self._copier.discard(holds)
        for channel in {channel for channel, _ in holds}:
            await channel.round_trip()

    async def _requeue(self, channel: Channel, _: AmqpConnection) -> None:
        await requeue_all(channel, self._name)
