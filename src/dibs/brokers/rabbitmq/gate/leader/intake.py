"""Reads the gate's jobs for the leader, with another channel and consumer whenever the prefetch is used up.

A consumer's prefetch cannot be raised, and the cost of an acknowledgement grows with the channel's held messages.
"""

import logging
import sqlite3
from collections.abc import Callable
from functools import partial

from dibs.brokers.rabbitmq.amqp.channel import MAX_PREFETCH, Channel
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.amqp.election import subscribe
from dibs.brokers.rabbitmq.gate import protocol
from dibs.brokers.rabbitmq.gate.leader import backlog
from dibs.brokers.rabbitmq.gate.leader.backlog import GateBacklog
from dibs.brokers.rabbitmq.gate.leader.state import LeaderState
from dibs.brokers.rabbitmq.queues import wire
from dibs.brokers.rabbitmq.queues.gate_stamp import read_stamp
from dibs.errors import BrokerError

_log = logging.getLogger("dibs.rabbitmq")

#: The prefetch of a consumer, in jobs and in bytes. An acknowledgement behind 5,000 jobs takes the server over 1 ms.
_WINDOW, _WINDOW_BYTES = 500, 32 * 1024 * 1024
#: The connection's channels that are left for reports, the log of flows, publishing and declaring.
_SPARE_CHANNELS = 5


class Intake:
    """Runs on the leader's I/O thread."""

    def __init__(self, queue: str, state: LeaderState, jobs: GateBacklog, on_news: Callable[[], None]) -> None:
        self._queue = queue
        self._state = state
        self._backlog = jobs
        self._on_news = on_news
        self.channels: list[Channel] = []
        #: The number of unacknowledged messages. The caller subtracts those that it acknowledges.
        self.held = 0
        self._prefetch = 0
        self._error: sqlite3.Error | None = None

    async def grow(self, connection: AmqpConnection) -> bool:
        """Add consumers as needed. Return False if the prefetch is used up and the leader can hold no more.

        Raises:
            BrokerError: a job could not be stored in the temporary file.
        """
        if self._error is not None:
            raise BrokerError(f"Waiting jobs need a temporary file: {self._error}. Set TMPDIR.") from self._error
        while self.held >= self._prefetch:
            if not (window := self._next_window(connection.params.channel_max)):
                return False
            channel = await Channel.open(connection)
            self.channels.append(channel)
            self._prefetch += window
            # Consumers of equal priority would get jobs round-robin, and their channels would overtake each other.
            on_message = partial(self._on_message, channel)
            await subscribe(channel, self._queue, on_message, prefetch=window, priority=-len(self.channels))
        return True

    def _next_window(self, channel_max: int) -> int:
        """Return the prefetch of another consumer, or 0. It exceeds `_WINDOW` if the server allows few channels."""
        jobs_left, size_bytes = backlog.MAX_JOBS - self._prefetch, self._backlog.size_bytes
        channels_left = channel_max - _SPARE_CHANNELS - len(self.channels)
        if channels_left <= 0 or size_bytes >= backlog.MAX_BYTES:
            return 0
        needed = jobs_left // channels_left if self.channels else 0  # the size of the first jobs is unknown
        fitting = _WINDOW_BYTES * (len(self._backlog.jobs) + 1) // (size_bytes + 1) + 1
        return min(max(_WINDOW, needed), fitting, jobs_left, MAX_PREFETCH)

    def _on_message(self, channel: Channel, tag: int, properties: bytes, body: bytes) -> None:
        self.held += 1
        self._on_news()
        received = wire.decode(properties, body, "", redelivered=False)
        if (stamp := read_stamp(received.marks.gate)) is not None:
            try:
                self._state.on_job(received.message, stamp, (channel, tag), received.returns or 0)
            except sqlite3.Error as error:
                self._error = error
            return
        if (signal := protocol.decode(body)) is None:
            _log.error("A message that is not a job was deleted. queue=%s id=%r", self._queue, received.message.id)
        self._state.on_notice(signal, (channel, tag))
