"""Adds gated jobs to a consumer. Until the gate is in use, it opens no connection and needs no permission for it."""

import asyncio
import contextlib
import math
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from msgspec.structs import replace
from pika import exceptions

from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.amqp.probe import exists
from dibs.brokers.rabbitmq.amqp.publisher import PublishState, publish_confirmed
from dibs.brokers.rabbitmq.gate.consumer.health import GateHealth
from dibs.brokers.rabbitmq.gate.consumer.reconciler import RabbitReconciler
from dibs.brokers.rabbitmq.gate.context import GateContext
from dibs.brokers.rabbitmq.gate.protocol import TICK, Barrier, to_jobs
from dibs.brokers.rabbitmq.queues.consumer.consumer import RabbitConsumer
from dibs.brokers.rabbitmq.queues.consumer.held import GatedReceipt, HeldMessage, Replacement
from dibs.brokers.rabbitmq.queues.consumer.queue_order import PICKUP_TIMEOUT, StrictOrder
from dibs.brokers.rabbitmq.queues.consumer.receiver import Receiver
from dibs.brokers.rabbitmq.queues.gate_stamp import enqueue_position
from dibs.brokers.rabbitmq.queues.topology import GATE
from dibs.brokers.rates import dropped_keys, pause_of
from dibs.brokers.schedules import Scheduler
from dibs.errors import AccessRefused, DibsError, ReceiptLost
from dibs.model.backoff import Backoff
from dibs.model.covering import covered_keys
from dibs.model.keys import Declared, Keys, read_keys
from dibs.model.merging import is_debounced_late
from dibs.model.message import Delivery, Message, now_ms
from dibs.model.pauses import in_force, mark_pause_delay, next_check, split_paused
from dibs.outcome import Cancelled, Dead, Done, FannedOut, RetryIn
from dibs.schedules.registrations import Registration
lazy from dibs.brokers.rabbitmq.gate.consumer.participant import Participant

#: With `ledger=off`, the pause between searches for the gate. It grows only while the server refuses them.
_SEARCH = Backoff(first=5.0, limit=600.0, jitter=False)
#: The round trips allowed for subscribing and receiving a plain job, and the maximum of that time in seconds.
_ROUND_TRIPS, _LONGEST_WAIT = 10, 2.0
#: Seconds for which a job of a paused task is delayed each time that it arrives.
_PAUSE_DELAY = 30.0

#: The most seconds that a closing worker waits to hear whether it still has its lost jobs. A takeover needs four.
_VERDICT_TIMEOUT = 6.0


class GatedConsumer(RabbitConsumer):
    def __init__(
        self, receiver: Receiver, context: GateContext, start_scheduler: Callable[[Registration], Scheduler]
    ) -> None:
        """Raises as `RabbitConsumer` does."""
        self._context = context
        self._participant: Participant | None = None
        self._reconciler: RabbitReconciler | None = None
        self._reservation = Reservation()
        self._is_reserving = False
        self.uses_gate = False
        #: The deliveries whose outcomes may not have reached the log of flows, oldest first.
        self._unlogged: deque[HeldMessage] = deque()
        super().__init__(
            receiver, names=context.names, handover_timeout=context.timeout, start_scheduler=start_scheduler
        )
        receiver.on_control = self._on_control
        self._on_control()
        self._search = None if context.has_ledger else receiver.link.begin(self._search_gate)  # keeps the task alive

    def use_gate(self) -> None:
        """Join the gate at the next `receive`. Thread-safe."""
        if not self.uses_gate:
            self.uses_gate = True
            self._mailbox.wake()

    @property
    def is_logging(self) -> bool:
        """Whether an outcome that may release further jobs is on its way to the log of flows. Thread-safe."""
        return not all(hold.is_finished for hold in self._unlogged.copy())

    def declare_limits(self, limits: Mapping[str, Declared]) -> None:
        """Join the gate with these limits. See `Consumer.declare_limits`."""
        self._check_process()
        self.uses_gate = True
        self._join().declare_limits(limits)

    def reconcile(self, member: Registration) -> RabbitReconciler:
        """Take part in reconciling once the gate is in use. See `Consumer.reconcile`."""
        self._check_process()
        self._reconciler = RabbitReconciler(member, self._receiver, self._join_if_used)
        if self._participant is not None:
            self._participant.reconciler = self._reconciler
            self._reconciler.report()
        return self._reconciler

    def timeout(self) -> float | None:
        """Return a short timeout while room is reserved for jobs that may never arrive."""
        return PICKUP_TIMEOUT if self._is_reserving else super().timeout()

    def receive(self, limit: int) -> list[Delivery]:
        """Return at most `limit` deliveries of both kinds. See `Consumer.receive`."""
        received = super().receive(limit)
        return self._without_paused(received) if self._context.control.pauses and received else received

    def _without_paused(self, received: list[Delivery]) -> list[Delivery]:
        """Requeue the jobs of paused tasks with a delay, unless they are cancelled. Return the others."""
        now, cancelled = now_ms(), {each.receipt for each in self.cancelled()}
        pauses = in_force(self._context.control.pauses.values(), now)
        free, stopped = split_paused([each for each in received if each.receipt not in cancelled], pauses, now)
        if not stopped:
            return received
        outcomes = []
        for each, pause in stopped:
            # The leader sends a job only while it has not read the pause, or has already read its end.
            longest = min(TICK, _PAUSE_DELAY) if each.receipt.is_gated else _PAUSE_DELAY
            until = next_check(pause, now, longest)
            outcomes.append((each, RetryIn((until - now) / 1000, mark_pause_delay(each.message, until))))
        with contextlib.suppress(ReceiptLost):  # the server has requeued those
            self.settle(outcomes)
        self._mailbox.wake()  # the worker still has room
        return free + [each for each in received if each.receipt in cancelled]

    def _take(self, limit: int) -> list[Delivery]:
        if not self.uses_gate:
            plain = self._receiver.receive(limit)
            # The gate may have been found just now, and the line above has consumed the wake-up.
            return plain + self._join().take(limit - len(plain)) if self.uses_gate else plain
        if (strict_order := self._receiver.strict_order) is not None:
            return self._receive_in_order(strict_order, limit)
        participant, mailbox, reservation, now = self._join(), self._mailbox, self._reservation, time.monotonic()
        has_plain = reservation.expects_plain(mailbox.overdue_count, now) or mailbox.has_arrivals
        is_contested = has_plain and participant.has_backlog
        share = reservation.gated_share(limit) if is_contested else min(limit, participant.arrived_count)
        plain = self._receiver.receive(limit - share)
        gated = participant.take(share if is_contested else limit - len(plain))
        if share < limit:
            reservation.offer_plain(
                now + min(PICKUP_TIMEOUT + _ROUND_TRIPS * participant.reporter.latency, _LONGEST_WAIT)
            )
        reservation.count(len(gated), len(plain), is_contested=is_contested)
        self._is_reserving = is_contested and len(gated) + len(plain) < limit
        if self._is_reserving and (gated or plain):
            mailbox.wake()  # one of the backlogs may have ended
        return gated + plain

    def _receive_in_order(self, strict_order: StrictOrder, limit: int) -> list[Delivery]:
        """Give the room to the kind of jobs that has the more urgent queue. Within a queue, the kinds share it."""
        participant, queues = self._join(), self._receiver.queues
        plain_rank, gated_rank = ranks = self._first_ranks(strict_order)
        strict_order.last = gated_rank
        participant.restrict(queues[: plain_rank + 1])
        is_contested = plain_rank == gated_rank < len(queues)
        share = self._reservation.gated_share(limit) if is_contested else limit if gated_rank < plain_rank else 0
        plain = self._receiver.receive(limit - share)
        gated = participant.take(limit - len(plain) if plain_rank == len(queues) else share)
        self._reservation.count(len(gated), len(plain), is_contested=is_contested)
        has_room = len(gated) + len(plain) < limit
        self._is_reserving = has_room and gated_rank < len(queues)
        if has_room and (gated or plain or ranks != self._first_ranks(strict_order)):
            self._mailbox.wake()  # `receive` has consumed the wake-up of that change
        return gated + plain

    def _first_ranks(self, strict_order: StrictOrder) -> tuple[int, int]:
        """Return the rank of the first queue that may have plain jobs, and the same for gated jobs."""
        plain = min([strict_order.first_unchecked(), *self._mailbox.arrived_ranks()])
        return plain, self._join().first_rank(strict_order.ranks)

    def _disconnect(self, timeout: Callable[[], float] | None) -> None:
        """Also leave the gate."""
        participant = self._participant
        if participant is None or not participant.link.is_alive:
            super()._disconnect(timeout)
            return
        participant.take(0)
        leave = partial(participant.leave, patience=min(_VERDICT_TIMEOUT, timeout() - 1 if timeout else math.inf))
        leaving = participant.link.begin(leave) if participant.reporter.is_connected else None
        try:
            super()._disconnect(timeout)
            if leaving is not None:
                self._finish(participant.link, leaving, timeout)
        finally:
            participant.close()

    def _prepare(
        self, hold: HeldMessage, message: Message, outcome: Done | RetryIn | Dead | Cancelled | FannedOut
    ) -> Replacement | None:
        if isinstance(hold, GatedReceipt):
            hold.is_retried, hold.pause = isinstance(outcome, RetryIn), pause_of(outcome)
            hold.has_failed = isinstance(outcome, RetryIn | Dead)
            hold.dropped_keys = dropped_keys(message, outcome)
            hold.keeps_keys = isinstance(outcome, FannedOut) and covered_keys(outcome.message.headers) is not None
        first = super()._prepare(hold, message, outcome)
        if first is not None and isinstance(outcome, RetryIn) and _needs_position(message, outcome.message):
            return replace(first, position=enqueue_position(message, 0 if hold.is_gated else hold.rank))
        return first

    def _on_flow_outcome(self, hold: HeldMessage) -> None:
        self.use_gate()
        while self._unlogged and self._unlogged[0].is_finished:
            self._unlogged.popleft()
        self._unlogged.append(hold)

    def _dispatch(
        self,
        done: Sequence[HeldMessage],
        records: Sequence[tuple[HeldMessage, Replacement]],
        released: Sequence[tuple[HeldMessage, Message]],
    ) -> None:
        if (participant := self._participant) is not None:
            gated = (
                [hold for hold in done if hold.is_gated],
                [each for each in records if each[0].is_gated],
                [hold for hold, _ in released if hold.is_gated],
            )
            if any(gated):
                participant.link.post(participant.settle, *gated)
                done = [hold for hold in done if not hold.is_gated]
                records = [each for each in records if not each[0].is_gated]
                released = [each for each in released if not each[0].is_gated]
        if done or records or released:
            self._receiver.settle(done, records, released)

    def _join_if_used(self) -> Participant | None:
        return self._join() if self.uses_gate and not self.is_closed else None

    def _join(self) -> Participant:
        if self._participant is None:
            receiver = self._receiver
            health = GateHealth(
                {} if receiver.presence is None else receiver.presence.errors, receiver.link, self._mailbox
            )
            self._participant = Participant(self._context, receiver.queues, self._mailbox, health)
            self._participant.reconciler = self._reconciler
        return self._participant

    def _on_control(self) -> None:
        if self._participant is not None:
            self._participant.on_control()
        elif GATE in self._context.control.features:
            self.use_gate()

    async def _search_gate(self, _: AmqpConnection) -> None:
        """Join the gate once it exists. Any producer can start a flow, which no task of this worker foretells."""
        names, refusals = self._context.names, 0
        with contextlib.suppress(exceptions.AMQPError, AccessRefused):  # the receiver reports both
            if await exists(await self._receiver.link.connected(), names.gate_jobs):
                self.use_gate()
        while not self.uses_gate:
            await asyncio.sleep(_SEARCH.delay_after(refusals + 1))
            # The server logs an error for each question about a missing queue, but none for a returned message.
            ask = partial(publish_confirmed, envelopes=[to_jobs(Barrier(""), names)])
            try:
                states = await asyncio.wrap_future(self._context.producer().link.begin(ask))
            except (exceptions.AMQPError, DibsError) as error:
                refusals += isinstance(error, exceptions.ChannelClosedByBroker)
            else:
                if PublishState.RETURNED not in states:
                    self.use_gate()


class Reservation:
    """Shares a worker's room between gated and plain jobs, so that neither kind starves. Times are monotonic seconds.

    Both kinds arrive some time after room is offered, so the faster one would always fill it. While both have a
    backlog, each therefore gets its share reserved. Used on the worker's thread.
    """

    def __init__(self) -> None:
        #: How many more plain than gated jobs were started while both had a backlog.
        self._lead = 0
        self._overdue_count = 0
        #: A plain job was requeued for lack of room, and is expected back until this time.
        self._expected_until = 0.0

    def expects_plain(self, overdue_count: int, now: float) -> bool:
        """Return whether a requeued plain job may still be waiting. `overdue_count` grows with each such requeue."""
        if overdue_count != self._overdue_count:
            self._overdue_count, self._expected_until = overdue_count, math.inf
        return now < self._expected_until

    def gated_share(self, room: int) -> int:
        """Return the part of the room that is reserved for gated jobs. The rest is reserved for plain ones."""
        return max(0, min(room, (room + self._lead + 1) // 2))

    def offer_plain(self, deadline: float) -> None:
        """Record that plain jobs have room. If none arrives by the earliest deadline, other workers took them."""
        self._expected_until = min(self._expected_until, deadline)

    def count(self, gated: int, plain: int, *, is_contested: bool) -> None:
        """Count the jobs that were started."""
        if plain:
            self._expected_until = 0.0
        if is_contested:
            self._lead += plain - gated
        elif gated or plain:
            self._lead = 0 if plain else -1


def _needs_position(received: Message, requeued: Message) -> bool:
    before, after = read_keys(received.headers) or Keys(), read_keys(requeued.headers) or Keys()
    return (after.is_ordered and not before.is_ordered) or is_debounced_late(after)
