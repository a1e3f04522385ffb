"""Sends questions to the gate's leader, on a separate connection: an alarm blocks every connection that publishes."""

import asyncio
from functools import partial

from msgspec.structs import replace
from pika import exceptions

from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection, resolve
from dibs.brokers.rabbitmq.amqp.link import AmqpLink
from dibs.brokers.rabbitmq.amqp.probe import Probe
from dibs.brokers.rabbitmq.amqp.publisher import publish_confirmed
from dibs.brokers.rabbitmq.gate import protocol
from dibs.brokers.rabbitmq.gate.inbox import open_inbox
from dibs.brokers.rabbitmq.gate.protocol import PROTOCOL, TICK, Answer, EndWaits, Question, Signal, Topic
from dibs.brokers.rabbitmq.queues.topology import Names
from dibs.errors import BrokerBusy, BrokerError
from dibs.model.message import new_id
from dibs.model.url import Address


class RpcClient:
    """Thread-safe."""

    def __init__(self, address: Address, names: Names) -> None:
        self._names = names
        self._probe = Probe()
        self._inbox: asyncio.Task[str] | None = None
        self._pending: dict[str, asyncio.Future[Answer | None]] = {}
        self._alarm: str | None = None
        self.link = AmqpLink(address, "gate-asker", on_open=self._on_open)

    def ask(self, topic: Topic, job_id: str, timeout: float) -> Answer | None:
        """Return the leader's answer, or None if there is no leader. Raises a `BrokerError` otherwise."""
        question = Question("", new_id(), topic, job_id, PROTOCOL)
        run = self.link.run if isinstance(topic, EndWaits) else self.link.repeat
        answer = run(partial(self._ask, question), timeout, "asking about unique and limited jobs")
        if answer is not None and answer.protocol != PROTOCOL:
            raise BrokerError(protocol.FOREIGN_LEADER.format(answer.protocol))
        return answer

    def close(self) -> None:
        """Disconnect."""
        self.link.close(is_heard=self._alarm is None)

    # The methods below run on the I/O thread.

    def _on_open(self, connection: AmqpConnection) -> None:
        self._inbox = self._alarm = None
        connection.watch_alarms(self._on_alarm, partial(self._on_alarm, None))

    def _on_alarm(self, reason: str | None) -> None:
        self._alarm = reason
        for answer in self._pending.values():
            resolve(answer, None)

    def _on_signal(self, signal: Signal) -> None:
        for question_id, answer in self._pending.items():
            if isinstance(signal, Answer) and (signal.id == question_id or signal.protocol != PROTOCOL):
                resolve(answer, signal)

    async def _ask(self, question: Question, connection: AmqpConnection) -> Answer | None:
        self._check_alarm()
        answer = self._pending[question.id] = asyncio.get_running_loop().create_future()
        asking = asyncio.create_task(self._ask_while_owned(connection, question))
        try:
            await asyncio.wait([answer, asking], return_when=asyncio.FIRST_COMPLETED)
            if asking.done():
                asking.result()
            self._check_alarm()
            return answer.result() if answer.done() else None
        finally:
            del self._pending[question.id]
            asking.add_done_callback(lambda done: done.cancelled() or done.exception())  # asyncio logs unread errors

    async def _ask_while_owned(self, connection: AmqpConnection, question: Question) -> None:
        """Send a question, and return when the last candidate has left. A leader passes it on to its successor."""
        while question.id in self._pending:
            depth = await self._probe.depth(connection, self._names.gate_reports)
            if depth is None:  # there is no gate, so nothing waits
                self._on_signal(Answer(question.id, pending={}, protocol=PROTOCOL))
                return
            if not depth[1]:
                return
            if question.inbox:
                sent = replace(protocol.PROBE, inbox=question.inbox)
            else:
                sent = question = replace(question, inbox=await self._open_inbox(connection))
            await publish_confirmed(connection, [protocol.to_reports(sent, self._names)])
            await asyncio.sleep(TICK)

    async def _open_inbox(self, connection: AmqpConnection) -> str:
        if self._inbox is None:
            self._inbox = asyncio.create_task(open_inbox(connection, self._names, self._on_signal))
        try:
            return await self._inbox
        except exceptions.AMQPError, BrokerError:
            self._inbox = None
            raise

    def _check_alarm(self) -> None:
        if self._alarm is not None:
            raise BrokerBusy(f"{self.link.location} is {self._alarm}, so unique and limited jobs have stopped.")
