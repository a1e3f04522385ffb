"""Reads and changes schedules from any program, on the producer's connection."""

import asyncio
import time
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from pika import exceptions

from dibs.brokers.rabbitmq.amqp import errors
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.amqp.probe import exists
from dibs.brokers.rabbitmq.ledger import control
from dibs.brokers.rabbitmq.ledger.entries import InUse
from dibs.brokers.rabbitmq.ledger.reader import StreamEnd, end_of
from dibs.brokers.rabbitmq.ledger.streams import Streams
from dibs.brokers.rabbitmq.queues.producer import RabbitProducer
from dibs.brokers.rabbitmq.schedules import topology
from dibs.brokers.rabbitmq.schedules.log import ScheduleLog
from dibs.brokers.rabbitmq.schedules.state import State
from dibs.brokers.schedules import check_overlap
from dibs.errors import BrokerUnavailable
from dibs.schedules.changes import Change, Put, Ran, Restore, apply
from dibs.schedules.records import Record
from dibs.schedules.registrations import Registration

#: Seconds before the log is opened again. RabbitMQ 3.10 closes a connection that uses a stream during its creation.
_PAUSE = 0.2
#: Seconds after which a missing log is searched again, although nothing has announced it.
_SEARCH_EVERY = 600.0


class RabbitSchedules:
    """See `ScheduleStore`. After its first use, it follows the log for as long as the connection lasts."""

    def __init__(self, producer: RabbitProducer, streams: Streams | None, timeout: float) -> None:
        """Connect to nothing yet. `streams` is None with `ledger=off`."""
        self.producer = producer
        self._names = producer.topology.names
        self._streams = streams
        self._timeout = timeout
        self._log: ScheduleLog | None = None
        self._is_announced = False
        #: The end of the control stream when the log was last found missing, and until when that counts.
        self._missing_at, self._missing_until = -1, 0.0
        self._control_end = StreamEnd(self._names.control)
        self._has_existed = False
        self._opening = asyncio.Lock()

    def read(self, name: str | None = None) -> list[Record]:
        return self._retry(partial(self._read, name))

    def members(self) -> list[Registration]:
        return self._retry(self._read_registrations)

    def change(self, changes: Sequence[Change]) -> None:
        """Append changes to the log."""
        added = [each.definition for each in changes if isinstance(each, Put)]
        added += [each.record.definition for each in changes if isinstance(each, Restore)]
        if self._streams is None:
            check_overlap(added)
        if (log := self._retry(partial(self._open, creates=bool(added)))) is not None:
            self.producer.link.run(lambda _: self._append(log, changes), self._timeout, "changing schedules")
            return
        for change in changes:
            apply(dict[str, Record](), change)  # raises as for any unknown name

    def _retry[T](self, read: Callable[[AmqpConnection], Coroutine[Any, Any, T]]) -> T:
        deadline, left = time.monotonic() + self._timeout, self._timeout
        while True:
            try:
                return self.producer.link.run(read, left, "reading schedules")
            except BrokerUnavailable:
                if (left := deadline - time.monotonic() - _PAUSE) <= 0:
                    raise
                time.sleep(_PAUSE)

    async def _open(self, connection: AmqpConnection, *, creates: bool) -> ScheduleLog | None:
        async with self._opening:
            if self._log is not None and not self._log.is_open:
                self._log, self._is_announced, self._has_existed = None, False, True
            is_first = creates and not self._is_announced
            if is_first and self.producer.topology.may_declare:
                await topology.declare(connection, self._names)
            if self._log is None:
                if not creates and not await self._has_log(connection):
                    return None
                self._control_end.close()
                self._log = await ScheduleLog.open(connection, self._names)
            if is_first and self._streams is not None and not self._log.state.members:
                await control.order(connection, self._streams, [InUse(topology.FEATURE)])
            self._is_announced |= creates
            return self._log

    async def _has_log(self, connection: AmqpConnection) -> bool:
        """The server logs each failed search, so repeat one only if the control stream may have announced the log."""
        end = -1
        if self._streams is not None and time.monotonic() < self._missing_until and not self._has_existed:
            with suppress(exceptions.ChannelClosedByBroker):
                if (end := await self._control_end.find(connection)) == self._missing_at:
                    return False
        if await exists(connection, topology.log_name(self._names)):
            return True
        self._missing_at, self._missing_until = end, time.monotonic() + _SEARCH_EVERY
        return False

    async def _append(self, log: ScheduleLog, changes: Sequence[Change]) -> None:
        offset = 0
        if self._streams is not None and any(isinstance(change, Ran | Restore) for change in changes):
            with suppress(exceptions.ChannelClosedByBroker):  # the leader then reads more of the ledger
                offset = await end_of(log.connection, self._names.ledger)
        if refusals := await log.append(changes, ledger_offset=offset):
            raise refusals[0]

    async def _read(self, name: str | None, connection: AmqpConnection) -> list[Record]:
        records = (await self._read_state(connection)).records
        return list(records.values()) if name is None else list(filter(None, [records.get(name)]))

    async def _read_registrations(self, connection: AmqpConnection) -> list[Registration]:
        return list((await self._read_state(connection)).members.values())

    async def _read_state(self, connection: AmqpConnection) -> State:
        try:
            if (log := await self._open(connection, creates=False)) is None:
                return State()
            await log.catch_up()
        except exceptions.ChannelClosedByBroker as error:
            if error.reply_code != errors.NOT_FOUND or errors.is_down(error):
                raise
            return State()  # it has just been deleted
        return log.state
