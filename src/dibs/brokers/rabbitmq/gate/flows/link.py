"""Consumes the log of flows on the leader's connection, and carries out each `FlowStep`.

A leader that cannot open the log still serves unique and limited jobs, and tries again.
"""

import asyncio
import contextlib
import itertools
import logging
from collections.abc import Iterable
from typing import Protocol

from pika import exceptions

from dibs.brokers.rabbitmq.amqp import codec, errors
from dibs.brokers.rabbitmq.amqp.channel import Channel, Envelope
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.amqp.election import CandidateLink, subscribe
from dibs.brokers.rabbitmq.amqp.storage_check import try_size
from dibs.brokers.rabbitmq.gate import protocol
from dibs.brokers.rabbitmq.gate.context import GateContext
from dibs.brokers.rabbitmq.gate.flows.entries import changes_outcomes
from dibs.brokers.rabbitmq.gate.flows.state import FlowState, FlowStep, Snapshot
from dibs.brokers.rabbitmq.gate.leader.recorder import LeaderRecorder
from dibs.brokers.rabbitmq.gate.protocol import LEADER_KIND, Logged
from dibs.brokers.rabbitmq.ledger.entries import Cancel
from dibs.brokers.rabbitmq.queues.topology import FLOWS
from dibs.errors import BrokerError, BrokerUnavailable, LedgerUnavailable
from dibs.model.backoff import Backoff
from dibs.model.message import now_ms

_log = logging.getLogger("dibs.rabbitmq")

#: The pause between attempts to open the log. The server logs an error for each one that fails.
_REOPEN = Backoff(first=2.0, limit=60.0, jitter=False)
#: The parts of a snapshot that are published before their confirms are awaited.
_PARTS_IN_FLIGHT = 16
#: Seconds after which the leader continues without the control stream.
_CONTROL_TIMEOUT = 5.0


class Term(Protocol):
    """The leader's term, which publishes on its connection. A refused message ends the term."""

    news: asyncio.Event
    link: CandidateLink

    def publish(self, envelopes: list[Envelope]) -> None:
        """Publish messages to the gate's queues."""
        ...

    async def store(self, envelopes: list[Envelope]) -> None:
        """Publish at least one message, and wait for all confirms."""
        ...


class FlowLink:
    """Runs on the leader's I/O thread."""

    def __init__(
        self,
        context: GateContext,
        connection: AmqpConnection,
        state: FlowState,
        recorder: LeaderRecorder | None,
        term: Term,
    ) -> None:
        self._names = context.names
        self._connection = connection
        self._state = state
        self._recorder = recorder
        self._term = term
        self._topology = context.topology()
        self._channel: Channel | None = None
        self._opening: asyncio.Task[None] | None = None
        self._is_declared = False
        state.log.is_expected = True

    async def carry_out(self, step: FlowStep, *, may_open: bool) -> None:
        """Carry out a step. `may_open` means that all workers have reported this term."""
        if may_open and self._opening is None:
            self._opening = asyncio.create_task(self._open())
        if (channel := self._channel) is None:
            return
        if step.cancels:
            with contextlib.suppress(BrokerError, LedgerUnavailable, TimeoutError):  # the orders cancel them too
                async with asyncio.timeout(_CONTROL_TIMEOUT):
                    await self._topology.write_control(self._connection, [Cancel(step.cancels, now_ms())])
        if self._recorder is not None:
            if changes_outcomes(step.entries):
                await self._recorder.write(step.entries)
            else:
                self._recorder.write_soon(step.entries)
        await self._store(step.to_log)
        if step.snapshot is not None:
            await self._replace_log(channel, step.snapshot)
        if step.spent:
            channel.acknowledge(0, step.spent)
        if step.untried_bytes:
            await try_size(self._connection, self._names.exchange, step.untried_bytes)
            self._state.releases.on_size(self._connection.tried_bytes, self._connection.size_limit)
            self._term.news.set()
        if (barrier := self._state.log.take_barrier()) is not None:
            self._term.publish([protocol.to_flows(barrier, self._names)])

    def close(self) -> None:
        """Stop opening the log."""
        self._term.link.report_fault(self, None)
        if self._opening is not None:
            self._opening.cancel()

    async def _open(self) -> None:
        for attempt in itertools.count(1):
            try:
                await self._subscribe()
            except (exceptions.AMQPError, BrokerError) as error:
                if not self._connection.is_open:
                    return
                if self._is_declared or errors.code_of(error) != errors.NOT_FOUND:  # without a log, there is no flow
                    self._report(errors.text_of(error), is_first=attempt == 1)
            self._state.log.is_expected = self._channel is not None
            self._term.news.set()
            if self._channel is not None:
                return
            await asyncio.sleep(_REOPEN.delay_after(attempt))

    def _report(self, cause: str, *, is_first: bool) -> None:
        text = "Flows stand still, because this worker cannot read their log."
        self._term.link.report_fault(self, BrokerUnavailable(f"{text} {cause}"))
        if is_first:
            _log.warning("%s queue=%s error=%s", text, self._names.flow_log, cause)

    async def _subscribe(self) -> None:
        with contextlib.suppress(exceptions.ChannelClosedByBroker):  # another user may have declared it
            await self._topology.ensure(self._connection, [FLOWS])
            self._is_declared = self._topology.may_declare
        channel = await Channel.open(self._connection)
        await subscribe(channel, self._names.flow_log, self._on_message)
        self._channel = channel
        self._term.link.report_fault(self, None)
        self._state.log.request_barrier()

    def _on_message(self, tag: int, header: bytes, body: bytes) -> None:
        properties = codec.decode(header)
        redeliveries = (properties.get("headers") or {}).get("x-delivery-count")
        content = protocol.decode(body) if properties.get("type") == LEADER_KIND else body
        self._state.on_log(tag, content, redeliveries if isinstance(redeliveries, int) else 0)
        self._term.news.set()

    async def _replace_log(self, channel: Channel, snapshot: Snapshot) -> None:
        await self._store(snapshot.messages)
        channel.check()
        channel.acknowledge(snapshot.tag, ())  # one frame: a part of the old messages could revive ended jobs

    async def _store(self, signals: Iterable[Logged | None]) -> None:
        envelopes = []
        for signal in signals:
            if signal is not None:
                envelopes.append(protocol.to_flows(signal, self._names))
            await asyncio.sleep(0)  # heartbeats must go on while a large table is dumped
            if len(envelopes) == _PARTS_IN_FLIGHT:
                await self._term.store(envelopes)
                envelopes = []
        if envelopes:
            await self._term.store(envelopes)
