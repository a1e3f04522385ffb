"""Publishing with confirms: reports for each message whether the server stored, returned or refused it.

Use `Publisher` for a steady flow and `publish_confirmed` for one batch. Both work on any connection, run on its I/O
thread, and never retry. Every publish is mandatory.
"""

import asyncio
import itertools
from collections.abc import Callable, Sequence
from enum import IntEnum
from typing import Any

from dibs.brokers.rabbitmq.amqp import codec
from dibs.brokers.rabbitmq.amqp.channel import Channel, Envelope
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection, Confirm
from dibs.model.backoff import Backoff

#: Seconds for which one message may be the oldest unanswered one. It grows with each silence in a row, because a
#: replacement can duplicate messages, and a large message on a slow network must still get through.
_CONFIRM_TIMEOUT = Backoff(first=10.0, limit=160.0, jitter=False)


class PublishState(IntEnum):
    """The state of a message's latest publish. The server answers with one of the last three."""

    WAITING = 0
    SENT = 1
    STORED = 2
    #: No queue is bound for it.
    RETURNED = 3
    #: Its queue is full or has no leader.
    REFUSED = 4


class Publisher[T]:
    """A channel in confirm mode. The caller attaches a token to each message, and gets it back with the answer."""

    def __init__(
        self, channel: Channel, on_answer: Callable[[T, PublishState], None], after_answers: Callable[[], None]
    ) -> None:
        self.channel = channel
        self._on_answer = on_answer
        self._after_answers = after_answers
        #: The unanswered messages by delivery tag.
        self._pending: dict[int, tuple[Envelope, T]] = {}
        #: The tags of unanswered messages that no caller waits for.
        self._abandoned: set[int] = set()
        self._next_tag = self._lowest_tag = 1
        #: A return has no delivery tag. Maps each returned message to the first tag that the return cannot mean.
        self._returned: dict[tuple[str, str], int] = {}
        self._returned_below = 0

    @classmethod
    async def open(
        cls,
        connection: AmqpConnection,
        on_answer: Callable[[T, PublishState], None],
        after_answers: Callable[[], None],
    ) -> Publisher[T]:
        """Open the channel. If it closes, the unanswered messages may or may not be stored: see `abandon`.

        Args:
            connection: an open one.
            on_answer: is called once for each message. A return counts for all unanswered messages with the same
                `message_id` and `dibs-put` header, so make one of the two unique.
            after_answers: is called after the answers that arrived together.
        """
        channel = await Channel.open(connection)
        publisher = cls(channel, on_answer, after_answers)
        channel.raw.add_on_return_callback(publisher._on_return)
        connection.confirms[channel.raw.channel_number] = publisher._on_confirm
        await channel.call(channel.raw.confirm_delivery, ack_nack_callback=lambda _: None)  # pika sees no confirm
        return publisher

    @property
    def pending_count(self) -> int:
        """The number of unanswered messages."""
        return len(self._pending)

    @property
    def oldest_unanswered(self) -> int | None:
        """The lowest delivery tag that the server has not answered, abandoned messages included."""
        return min((*itertools.islice(self._pending, 1), *self._abandoned), default=None)

    def pending(self) -> list[T]:
        """Return the tokens of the unanswered messages, oldest first."""
        return [token for _, token in self._pending.values()]

    def publish(self, messages: Sequence[tuple[Envelope, T]], trailer: bytes = b"") -> None:
        """Publish messages in one write, together with `trailer`: the frames of another channel."""
        self.channel.connection.write(self.frames(messages) + trailer)

    def frames(self, messages: Sequence[tuple[Envelope, T]]) -> bytes:
        """Count messages as published and return their frames, which the caller must write at once."""
        self._pending.update(enumerate(messages, self._next_tag))
        self._next_tag += len(messages)
        return self.channel.frames([envelope for envelope, _ in messages])

    def abandon(self, matches: Callable[[T], bool] = lambda _: True) -> list[T]:
        """Stop waiting for the answers to these messages, and return their tokens, oldest first."""
        tags = [tag for tag, (_, token) in self._pending.items() if matches(token)]
        self._abandoned.update(tags)
        return [self._pending.pop(tag)[1] for tag in tags]

    def _on_return(self, _channel: Any, _method: Any, properties: Any, _body: bytes) -> None:
        self._returned[_identity(properties.data)] = self._returned_below = self._next_tag

    def _on_confirm(self, confirm: Confirm) -> None:
        state = PublishState.STORED if confirm.is_stored else PublishState.REFUSED
        for tag in range(self._lowest_tag, confirm.tag + 1) if confirm.is_multiple else (confirm.tag,):
            if (message := self._pending.pop(tag, None)) is not None:
                envelope, token = message
                # The server also confirms the messages that it returned.
                is_returned = tag < self._returned_below and tag < self._returned.get(_identity(envelope.header), 0)
                self._on_answer(token, PublishState.RETURNED if is_returned else state)
            else:
                self._abandoned.discard(tag)
        if confirm.is_multiple:
            self._lowest_tag = confirm.tag + 1
        if self._returned and next(iter(self._pending), self._next_tag) >= self._returned_below:
            self._returned.clear()
        self._after_answers()


def _identity(header: bytes) -> tuple[str, str]:
    properties = codec.decode(header)
    return properties.get("message_id", ""), str(properties.get("headers", {}).get("dibs-put"))


async def publish_confirmed(connection: AmqpConnection, envelopes: Sequence[Envelope]) -> list[PublishState]:
    """Publish messages on a temporary channel, and return the server's answer to each.

    Raises:
        AMQPError: the channel or the connection closed. The messages may or may not be stored.
    """
    states, changed = [PublishState.SENT] * len(envelopes), asyncio.Event()
    publisher = await Publisher[int].open(connection, states.__setitem__, changed.set)
    channel = publisher.channel
    channel.watch(lambda _: changed.set())
    try:
        channel.check()
        publisher.publish([(envelope, index) for index, envelope in enumerate(envelopes)])
        while publisher.pending_count:
            channel.check()
            await changed.wait()
            changed.clear()
    finally:
        if channel.is_open:
            channel.raw.close()
    return states


class ConfirmWatchdog[T]:
    """Notices a channel that has stopped confirming on a live connection. Its timer runs while answers are missing.

    After a cluster has lost and regained its majority, RabbitMQ can leave all further publishes of a channel to a
    queue unanswered. It reports no error, and heartbeats continue. Only a new channel helps.
    """

    def __init__(self, on_silent: Callable[[Publisher[T]], None], timeout: Backoff = _CONFIRM_TIMEOUT) -> None:
        """`on_silent` is called repeatedly, until the answer arrives or the channel is closed or replaced."""
        self._on_silent = on_silent
        self._timeout = timeout
        self._watched: Publisher[T] | None = None
        self._silences = 0

    def watch(self, publisher: Publisher[T]) -> None:
        """Start the timer unless it is running. Call this after each publish."""
        if publisher is not self._watched and (oldest := publisher.oldest_unanswered) is not None:
            self._watched = publisher
            delay = self._timeout.delay_after(self._silences + 1)
            asyncio.get_running_loop().call_later(delay, self._check, publisher, oldest)

    def _check(self, publisher: Publisher[T], oldest: int) -> None:
        if publisher is not self._watched:
            return
        self._watched = None
        if publisher.channel.reason is not None:
            return
        is_silent = publisher.oldest_unanswered == oldest
        self._silences = self._silences + 1 if is_silent else 0
        self.watch(publisher)
        if is_silent:
            self._on_silent(publisher)
