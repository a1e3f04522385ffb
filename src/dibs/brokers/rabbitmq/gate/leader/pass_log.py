"""Tells the operator and later owners how far reconciling has come: in the log, and in the control stream."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import time

from pika import exceptions

from dibs.brokers.rabbitmq.amqp.background import BackgroundTasks
from dibs.brokers.rabbitmq.amqp.connection import Connection
from dibs.brokers.rabbitmq.gate.context import GateContext
from dibs.brokers.rabbitmq.gate.decisions.step import Step
from dibs.brokers.rabbitmq.ledger.entries import Entry
from dibs.errors import DibsError
from dibs.model.diagnostics import Unreconciled

_log = logging.getLogger("dibs.rabbitmq")

#: Seconds after which a hold is logged. Most end sooner.
_LONG_HOLD = 3.0
_HELD = "An ordered limit starts no job until the older jobs of a task have their places. limit=%s task=%s"
_UNREACHABLE = "If these tasks have delayed jobs without keys, those get them only when they are due. tasks=%s"


class PassLog:
    """Runs on the owner's I/O thread."""

    def __init__(self, context: GateContext, connection: Connection) -> None:
        self._context = context
        self._connection = connection
        self._background = BackgroundTasks()
        #: Keeps the entries in their order.
        self._lock = asyncio.Lock()
        #: When each hold must be logged.
        self._holds: dict[Unreconciled, float] = {}

    def write(self, step: Step, unreconciled: list[Unreconciled]) -> None:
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
            with contextlib.suppress(exceptions.AMQPError, DibsError):  # the next owner repeats the pass
                await self._context.topology().write_control(self._connection, entries)
