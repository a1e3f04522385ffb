"""Stands for election as the gate's leader and, once elected, carries out the leader's decisions."""

import asyncio
import contextlib
import logging
import math
import os
import socket
import threading
import time
from collections import defaultdict
from collections.abc import Callable

from pika import exceptions

from dibs.brokers.rabbitmq.amqp.background import BackgroundTasks
from dibs.brokers.rabbitmq.amqp.channel import Channel, Envelope, reach_queue
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.amqp.election import CandidateLink, subscribe
from dibs.brokers.rabbitmq.amqp.lease import stop_delay
from dibs.brokers.rabbitmq.amqp.login import heartbeat
from dibs.brokers.rabbitmq.amqp.publisher import Publisher, PublishState
from dibs.brokers.rabbitmq.gate import protocol
from dibs.brokers.rabbitmq.gate.context import GateContext
from dibs.brokers.rabbitmq.gate.decisions.step import LeaderStep
from dibs.brokers.rabbitmq.gate.decisions.takeover import RESIGN_AFTER
from dibs.brokers.rabbitmq.gate.flows.link import FlowLink
from dibs.brokers.rabbitmq.gate.inbox import to_inbox
from dibs.brokers.rabbitmq.gate.leader.backlog import GateBacklog
from dibs.brokers.rabbitmq.gate.leader.dispatch import STEP_BYTES
from dibs.brokers.rabbitmq.gate.leader.intake import Intake
from dibs.brokers.rabbitmq.gate.leader.recorder import LeaderRecorder
from dibs.brokers.rabbitmq.gate.leader.state import LeaderState
from dibs.brokers.rabbitmq.gate.protocol import TICK, Gone
from dibs.brokers.rabbitmq.ledger.entries import Entry
from dibs.brokers.rabbitmq.queues.gate_stamp import address_to_gate
from dibs.brokers.rabbitmq.queues.topology import GATE
from dibs.errors import BrokerError, BrokerUnavailable, DibsError
from dibs.model.diagnostics import Unreconciled
from dibs.model.message import now_ms

_log = logging.getLogger("dibs.rabbitmq")

#: Seconds between a reconnect and the candidacy, in which the workers report the jobs that still run.
#: It is longer than the pause between their attempts to connect.
_GRACE = 4.0
#: Seconds that a closing leader waits for its last acknowledgements. Its successor repeats any that are missing.
_CLOSE_TIMEOUT = 2.0
#: The server closes a silent connection after three heartbeats.
_SILENT_BEATS = 4
#: Seconds after which a hold is logged. Most end sooner.
_LONG_HOLD = 3.0
_HELD = "An ordered limit starts no job until the older jobs of a task have their places. limit=%s task=%s"
_UNREACHABLE = "If these tasks have delayed jobs without keys, those get them only when they are due. tasks=%s"


class GateLeader:
    """A candidate for leader. Its connection and thread are idle while another process is the leader."""

    def __init__(self, context: GateContext) -> None:
        self._context = context
        self._term: _Term | None = None
        self._announcing: asyncio.Task[None] | None = None
        self._has_connected = False
        #: The link's thread may call `_serve` before `link` is assigned.
        self._linking = threading.Lock()
        with self._linking:
            self.link = CandidateLink(context.address, "gate-owner", self._serve)

    def wake(self) -> None:
        """Apply a change of the control stream. Thread-safe."""
        if (term := self._term) is not None:
            with contextlib.suppress(DibsError):  # closed meanwhile
                self.link.post(term.news.set)

    def close(self) -> None:
        """Process the reports that were sent so far, and resign."""
        term = self._term
        if term is not None and term.state.takeover.is_complete and self.link.is_alive:
            with contextlib.suppress(DibsError):
                self.link.run(lambda _: term.finish(), _CLOSE_TIMEOUT, "resigning")
        self.link.close()

    async def _serve(self, connection: AmqpConnection) -> None:
        with self._linking:
            link = self.link
        if self._has_connected:
            await asyncio.sleep(_GRACE)
            await self._context.declare(connection)
        self._has_connected = True
        if GATE not in self._context.control.features:  # the control stream is newer than the gate
            self._announcing = asyncio.create_task(self._announce(connection))
            await asyncio.wait([self._announcing], timeout=TICK)  # jobs must run while that stream is down
        with contextlib.closing(GateBacklog()) as backlog:
            self._term = _Term(self._context, connection, backlog, link)
            try:
                await self._term.run()
            finally:
                self._term.flows.close()
                self._term = None

    async def _announce(self, connection: AmqpConnection) -> None:
        with contextlib.suppress(exceptions.AMQPError, BrokerError):  # the next connection of any worker tries again
            await self._context.topology().announce_gate(connection)


class _Term:
    """The work on one connection."""

    #: The token of an order or an answer is its inbox. That of any other message is "".
    _publisher: Publisher[str]

    def __init__(
        self, context: GateContext, connection: AmqpConnection, backlog: GateBacklog, link: CandidateLink
    ) -> None:
        self._names = context.names
        self.link = link
        self._connection = connection
        self._recorder = LeaderRecorder(context.producer) if context.has_ledger else None
        silence = max(RESIGN_AFTER, _SILENT_BEATS * heartbeat(context.address))
        worker = f"{socket.gethostname()}:{os.getpid()}"
        self.state = LeaderState(
            backlog,
            context.control,
            worker=worker,
            max_silence=silence,
            stop_ticks=math.ceil(stop_delay(heartbeat(context.address)) / TICK),
            has_ledger=context.has_ledger,
        )
        self._pass_log = PassLog(context, connection)
        self.news, self._answered, self._finished = asyncio.Event(), asyncio.Event(), asyncio.Event()
        self._intake = Intake(self._names.gate_jobs, self.state, backlog, self.news.set)
        self.flows = FlowLink(context, connection, self.state.flows, self._recorder, self)
        self._is_elected = self._is_blocked = self._is_rejected = False
        #: The log's barrier after which it stops. None until it is asked to.
        self._last_barrier: int | None = None
        #: The number of unconfirmed messages to the gate's queues.
        self._unconfirmed = 0
        self._farewell = Gone(os.urandom(8).hex())

    async def run(self) -> None:
        """Serve until the connection is lost. Raises if the leader must resign."""
        await self._wait_for_election()
        tick_at = time.monotonic() + TICK
        while True:
            is_full = self.state.takeover.reads_jobs and not await self._intake.grow(self._connection)
            self.news.clear()
            if time.monotonic() >= tick_at:
                tick_at = time.monotonic() + TICK
                if not self._is_blocked:  # no worker can report during a server alarm
                    self.state.tick()
            step = self.state.step(now_ms(), is_full=is_full)
            is_last = self._last_barrier is not None and self.state.flows.has_read(self._last_barrier)
            flows = self.state.flows.take_step(now_ms(), is_last=is_last)
            await self.flows.carry_out(flows, may_open=self.state.takeover.reads_jobs)
            await self._carry_out(step)
            if is_last:
                break
            if not step.to_jobs:  # otherwise the first consumer of jobs may be due
                next_at = min(filter(None, (step.next_at, flows.next_at)), default=None)
                due_in = TICK if next_at is None else next_at / 1000 - time.time()  # a rate loses each late ms
                await _wait(self.news, min(due_in, tick_at - time.monotonic()))
        await asyncio.gather(*(reach_queue(channel, self._names.gate_jobs) for channel in self._intake.channels))
        self._finished.set()
        await self._connection.ended.wait()

    async def finish(self) -> None:
        """Stop after the reports that are in the queue now."""
        if not self._is_blocked:
            self.publish([protocol.to_reports(self._farewell, self._names)])
            await self._finished.wait()

    async def _wait_for_election(self) -> None:
        self._connection.watch_alarms(lambda _: self._block(is_blocked=True), lambda: self._block(is_blocked=False))
        reports = await Channel.open(self._connection)
        await subscribe(reports, self._names.gate_reports, lambda tag, _, body: self._on_report(reports, tag, body))
        while not self._is_elected:
            await self.news.wait()
            self.news.clear()
        _log.info("This process now coordinates unique and limited jobs. pid=%d", os.getpid())
        self._publisher = await Publisher[str].open(self._connection, self._on_answer, self._answered.set)

    def _block(self, *, is_blocked: bool) -> None:
        self._is_blocked = is_blocked

    def _on_report(self, channel: Channel, tag: int, body: bytes) -> None:
        signal = protocol.decode(body)
        self._is_elected = True
        if signal == self._farewell:
            self._last_barrier = self.state.flows.log.request_barrier()
        self.state.on_report(signal, (channel, tag))
        self.news.set()

    async def _carry_out(self, step: LeaderStep) -> None:
        names = self._names
        if self._recorder is not None:
            await self._recorder.write(step.records)
        self._check()
        if step.copies:
            copies = [address_to_gate(message, stamp, names, stamp.token) for message, stamp in step.copies]
            await self.store(copies)
        self._acknowledge(step.acknowledged)
        self._pass_log.write(step, self.state.passes.unreconciled)
        parts = [(part, inbox) for inbox, signal in step.to_inboxes for part in to_inbox(signal, inbox, names)]
        if parts:
            self._publisher.publish(parts)
        self.publish([protocol.to_reports(signal, names) for signal in step.to_reports])
        self.publish([protocol.to_jobs(barrier, names) for barrier in step.to_jobs])
        if sum(len(part.body) for part, _ in parts) >= STEP_BYTES:  # keeps the write buffer small
            await self._wait_for(lambda: not self._publisher.pending_count, TICK)

    def _acknowledge(self, receipts: list[tuple[Channel, int]]) -> None:
        by_channel: defaultdict[Channel, list[int]] = defaultdict(list)
        for channel, tag in receipts:
            by_channel[channel].append(tag)
        for channel, tags in by_channel.items():
            channel.check()
            channel.acknowledge(0, sorted(tags))
            if channel in self._intake.channels:
                self._intake.held -= len(tags)

    async def store(self, envelopes: list[Envelope]) -> None:
        self.publish(envelopes)
        while not await self._wait_for(lambda: not self._unconfirmed, RESIGN_AFTER * TICK):
            if not self._is_blocked:
                raise BrokerUnavailable(f"Queue {envelopes[0].routing_key!r} does not confirm messages.")

    def publish(self, envelopes: list[Envelope]) -> None:
        if envelopes:
            self._unconfirmed += len(envelopes)
            self._publisher.publish([(envelope, "") for envelope in envelopes])

    def _on_answer(self, inbox: str, state: PublishState) -> None:
        if not inbox:
            self._unconfirmed -= 1
        if state != PublishState.STORED:
            self._is_rejected |= not inbox
            self.state.registry.on_undelivered(inbox, is_returned=state == PublishState.RETURNED)
            self.news.set()

    async def _wait_for(self, is_confirmed: Callable[[], bool], timeout: float) -> bool:
        deadline = time.monotonic() + timeout
        while not is_confirmed() and time.monotonic() < deadline:
            self._answered.clear()
            await _wait(self._answered, TICK)
            self._check()
        return is_confirmed()

    def _check(self) -> None:
        self._publisher.channel.check()
        if self._is_rejected:
            raise BrokerUnavailable(f"A queue of {self._names.gate!r} is missing, full or without a leader.")


class PassLog:
    """Tells the operator and later leaders how far reconciling has come: in the log, and in the control stream."""

    def __init__(self, context: GateContext, connection: AmqpConnection) -> None:
        self._context = context
        self._connection = connection
        self._background = BackgroundTasks()
        #: Keeps the entries in their order.
        self._lock = asyncio.Lock()
        #: When each hold must be logged.
        self._holds: dict[Unreconciled, float] = {}

    def write(self, step: LeaderStep, unreconciled: list[Unreconciled]) -> None:
        """Record a step whose copies are confirmed, without waiting."""
        if step.to_control:
            self._background.begin(self._store(step.to_control))
        with contextlib.suppress(DibsError):  # a logging handler that enqueues must not end the term
            if step.newly_gated:
                _log.info(_UNREACHABLE, ",".join(sorted(step.newly_gated)))
            if unreconciled or self._holds:
                self._log_holds([each for each in unreconciled if each.held_limit])

    def _log_holds(self, holds: list[Unreconciled]) -> None:
        now = time.monotonic()
        self._holds = {each: self._holds.get(each, now + _LONG_HOLD) for each in holds}
        for each in holds:
            if self._holds[each] <= now:
                self._holds[each] = math.inf
                _log.info(_HELD, each.held_limit, each.task)

    async def _store(self, entries: list[Entry]) -> None:
        async with self._lock:
            with contextlib.suppress(exceptions.AMQPError, DibsError):  # the next leader repeats the pass
                await self._context.topology().write_control(self._connection, entries)


async def _wait(event: asyncio.Event, timeout: float) -> None:
    timer = asyncio.get_running_loop().call_later(timeout, event.set)
    try:
        await event.wait()
    finally:
        timer.cancel()
