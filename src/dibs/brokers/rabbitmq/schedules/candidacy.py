"""Registers a worker in the log, and runs its candidacy. Only the leader and burst workers read the log."""

import asyncio
import logging
from collections.abc import Coroutine
from contextlib import closing, suppress
from typing import Any

from msgspec.structs import replace
from pika import exceptions

from dibs.brokers.rabbitmq.amqp import errors
from dibs.brokers.rabbitmq.amqp.channel import Channel
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.amqp.election import CandidateLink, subscribe
from dibs.brokers.rabbitmq.ledger import control
from dibs.brokers.rabbitmq.ledger.entries import InUse
from dibs.brokers.rabbitmq.ledger.health import Standstill
from dibs.brokers.rabbitmq.queues.consumer.receiver import Receiver
from dibs.brokers.rabbitmq.queues.gate_stamp import new_token
from dibs.brokers.rabbitmq.queues.topology import Names
from dibs.brokers.rabbitmq.schedules import topology
from dibs.brokers.rabbitmq.schedules.leader import ScheduleLeader
from dibs.brokers.rabbitmq.schedules.log import ScheduleLog, announce, envelope_to, publish
from dibs.brokers.rabbitmq.schedules.outbox import TickOutbox
from dibs.brokers.rabbitmq.schedules.state import Joined, Left
from dibs.brokers.rabbitmq.schedules.tracker import Tracker
from dibs.errors import DibsError, LedgerUnavailable
from dibs.schedules.registrations import Registration

_log = logging.getLogger("dibs.rabbitmq")

#: Seconds between two ballots of a worker. Holding one for long would reach the server's consumer timeout.
_RENEW_EVERY = 15.0
#: Seconds after which a step that the server does not finish is tried again on a new connection.
_STEP_TIMEOUT = 60.0
#: Seconds that leaving may delay a worker's stop, and between two checks of a burst worker.
_LEAVE_TIMEOUT, _BURST_POLL = 2.0, 0.02
_CANNOT_START = (
    "This worker's schedules cannot start, so it enqueues no ticks. They need a connection of their own, and the "
    "permissions for schedules."
)
_NOT_DECLARED = "The schedules that this worker declares do not tick."


class Candidacy:
    """Runs on its own connection and thread until `close`."""

    def __init__(self, receiver: Receiver, registration: Registration) -> None:
        #: The worker has left. A burst worker also gives up if it lacks a permission or a queue.
        self.is_over = False
        self._receiver = receiver
        self._names = receiver.topology.names
        self._registration = registration
        self._token = ""
        shown = {} if receiver.presence is None else receiver.presence.errors
        self._standstill = Standstill("schedules", _CANNOT_START, shown, lambda: receiver.link.trouble is None)
        self._oversize = Standstill("declared schedules", _NOT_DECLARED, shown, lambda: True)
        self._has_joined = False
        self._link = CandidateLink(receiver.address, "schedules", self._serve)
        self._link.report_fault = receiver.mailbox.report
        self._link.post(self._watch)

    def close(self) -> None:
        """Leave. If the server does not answer, the leader notices the closed connection."""
        was_over, self.is_over = self.is_over, True
        if not was_over and self._link.trouble is None:
            with suppress(DibsError):
                self._link.run(lambda each: announce(each, self._names, Left(self._token)), _LEAVE_TIMEOUT, "leaving")
        self._link.close()

    def _watch(self) -> None:
        if not (self._has_joined or self.is_over):
            self._standstill.watch(self._link)

    async def _serve(self, connection: AmqpConnection) -> None:
        if not self.is_over:
            try:
                await self._take_part(connection)
            except (exceptions.ChannelClosedByBroker, LedgerUnavailable) as error:
                can_declare = errors.code_of(error) == errors.NOT_FOUND and self._receiver.topology.may_declare
                self.is_over |= self._registration.is_burst and not (can_declare or errors.is_down(error))
                raise
            finally:
                if self._has_joined:
                    self._has_joined = False
                    self._watch()
            self.is_over |= self._registration.is_burst
        if self.is_over:  # returning would reconnect
            await connection.ended.wait()

    async def _take_part(self, connection: AmqpConnection) -> None:
        """Return when this worker is no longer registered."""
        receiver, token = self._receiver, new_token()
        self._token = token
        async with asyncio.timeout(_STEP_TIMEOUT):
            await self._prepare(connection)
            outbox = await TickOutbox.open(
                connection,
                receiver.topology.copy(),
                has_ledger=receiver.has_ledger,
                is_cluster=len(receiver.address.hosts) > 1,
            )
            ballots = _Ballots(outbox.channel, self._names)
            await topology.declare_worker_queue(outbox.channel, self._names, token)
            await subscribe(outbox.channel, topology.election_name(self._names), ballots.receive)
            await self._join(connection, token)
            await ballots.cast()
        self._has_joined = True
        self._standstill.end()
        if not self._registration.is_burst:
            await _first_of(ballots.received.wait(), ballots.keep_casting())
        async with asyncio.timeout(_STEP_TIMEOUT):
            log = await ScheduleLog.open(connection, self._names)
            await log.flush()
        while token in log.state.members and not ballots.received.is_set():
            log.check()
            await asyncio.sleep(_BURST_POLL)
        if token in log.state.members:
            _log.info("This worker now enqueues the ticks of schedules. worker=%s", receiver.worker)
            with closing(Tracker(log, receiver, outbox.topology)) as tracker:
                await _first_of(ScheduleLeader(token, log, outbox, tracker).run(), tracker.search(), ballots.renew())

    async def _join(self, connection: AmqpConnection, token: str) -> None:
        """Join without declarations if the server refuses their size, so that the other schedules still tick."""
        try:
            await announce(connection, self._names, Joined(token, self._registration))
        except exceptions.ChannelClosedByBroker as error:
            if errors.size_limit_of(error) is None:
                raise
            self._oversize.report(
                f"They are too large for the server: {errors.text_of(error)}. Raise its max_message_size, pass "
                "smaller arguments, or store them with put(). Then restart the worker."
            )
            # A registration that named its queues would end the schedules that it does not declare.
            silent = replace(self._registration, queues=(), declared=b"", catalog=b"")
            await announce(connection, self._names, Joined(token, silent))
        else:
            self._oversize.end()

    async def _prepare(self, connection: AmqpConnection) -> None:
        """Declare the queues, and tell the workers that declare no schedule."""
        receiver = self._receiver
        if receiver.topology.may_declare:
            await topology.declare(connection, self._names)
        if receiver.streams and receiver.control and topology.FEATURE not in receiver.control.features:
            await control.order(connection, receiver.streams, [InUse(topology.FEATURE)])


class _Ballots:
    """The messages of the election's queue. The leader holds the newest, which tells its successor to take over."""

    def __init__(self, channel: Channel, names: Names) -> None:
        self.received = asyncio.Event()
        self._channel = channel
        self._names = names
        self._held = 0

    def receive(self, tag: int, _header: bytes, _body: bytes) -> None:
        if self._held:
            self._channel.acknowledge(0, [self._held])
        self._held = tag
        self.received.set()

    async def cast(self) -> None:
        await publish(self._channel.connection, [envelope_to(self._names, topology.election_name(self._names))])

    async def keep_casting(self) -> None:
        """Replace a ballot that a purge or a crash has lost. Otherwise a new leader would wait for ever."""
        while True:
            await asyncio.sleep(_RENEW_EVERY)
            await self.cast()

    async def renew(self) -> None:
        """Raise TimeoutError if a ballot does not arrive: a partition can replace a leader without telling it."""
        while True:
            await asyncio.sleep(_RENEW_EVERY)
            self.received.clear()
            async with asyncio.timeout(_STEP_TIMEOUT):
                await self.cast()
                await self.received.wait()


async def _first_of(*coroutines: Coroutine[Any, Any, object]) -> None:
    """Run coroutines until one returns or raises."""
    tasks = [asyncio.create_task(each) for each in coroutines]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        done.pop().result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
