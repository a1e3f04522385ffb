"""The leader's loop: it follows the workers' declarations, decides the due ticks, and logs what happens to them."""

import asyncio
import math
import time
from collections.abc import Sequence
from contextlib import suppress

from dibs.brokers.rabbitmq.amqp.background import wait_at_most
from dibs.brokers.rabbitmq.amqp.publisher import PublishState, publish_confirmed
from dibs.brokers.rabbitmq.schedules.log import ScheduleLog, envelope_to
from dibs.brokers.rabbitmq.schedules.outbox import TickOutbox
from dibs.brokers.rabbitmq.schedules.state import Elected, Event, Left
from dibs.brokers.rabbitmq.schedules.topology import worker_queue_name
from dibs.brokers.rabbitmq.schedules.tracker import Tracker
from dibs.brokers.schedules import log_refusal, log_standstills, release
from dibs.model.message import now_ms
from dibs.schedules import stalls
from dibs.schedules.changes import Change, amend
from dibs.schedules.live_workers import LiveWorkers
from dibs.schedules.planning import decide
from dibs.schedules.records import Record
from dibs.schedules.registrations import Registration, reconcile, up_since

#: The longest sleep in seconds, after which the leader notices a jump of the clock.
_POLL = 1.0
#: Seconds between two checks of the workers, and seconds in which a missing worker may still reconnect.
_PING_EVERY, _RECONNECT_GRACE = 2.0, 10.0
#: Seconds after which the term ends if the server does not respond during a turn.
_TURN_TIMEOUT = 60.0
#: Schedules per turn.
_BATCH = 1000


class ScheduleLeader:
    """One term of one worker."""

    def __init__(self, token: str, log: ScheduleLog, outbox: TickOutbox, tracker: Tracker) -> None:
        self._token = token
        self._log = log
        self._state = log.state
        self._outbox = outbox
        self._tracker = tracker
        self._present: dict[str, Registration] = {}
        #: The monotonic time at which each missing worker was noticed.
        self._absent: dict[str, float] = {}
        self._next_ping = 0.0
        #: The present and the absent workers.
        self._crew = LiveWorkers(())
        #: No schedule is due while the clock is in this range, so an idle leader never scans them.
        self._idle_from, self._idle_until = 0, 0.0
        #: Whether due ticks wait for the next turn, or for the search for a job.
        self._is_behind = False
        #: The schedules whose due ticks wait for a failing queue, each with that queue.
        self._blocked: dict[str, str] = {}
        log.on_record = self._narrow_idle_range
        outbox.on_answers = log.news.set

    async def run(self) -> None:
        """Run until this worker has left. Raise if it can no longer be the leader."""
        async with asyncio.timeout(_TURN_TIMEOUT):
            await self._log.append([Elected(self._token)])
        while self._token in self._state.members:
            self._log.check()
            self._log.news.clear()
            async with asyncio.timeout(_TURN_TIMEOUT):
                await self._turn()
            wait = (self._idle_until - now_ms()) / 1000
            await wait_at_most(self._log.news, min(wait, _POLL))

    async def _turn(self) -> None:
        await self._tracker.follow()
        await self._append([*self._outbox.take_events(self._state), *self._tracker.take_events()])
        await self._follow_registrations()
        if due := self._find_due(now_ms()):
            await self._release_stranded(due)
            await self._decide([each.name for each in due])
        if self._state.owner == self._token:
            await self._outbox.send(self._state)
            await self._note_refusals()
        if not (self._is_behind or self._outbox.is_busy or self._tracker.has_doubts):
            await self._append(
                [Left(token) for token, registration in self._present.items() if registration.is_burst]
            )

    async def _release_stranded(self, due: Sequence[Record]) -> None:
        jobs, crew = self._state.jobs, self._crew
        suspects = [
            job_id
            for record in due
            for job_id in (() if record.definition.overlap else record.unfinished())
            if (job := jobs.get(job_id))
            if crew.is_stranded(crew.follow(record.definition), queue=job.queue, task=job.task)
        ]
        stranded = await self._tracker.find_waiting(suspects)
        await self._append([release(jobs[each].name, each, jobs[each].queue) for each in stranded])

    async def _decide(self, names: Sequence[str]) -> None:
        offset, now, registrations = await self._tracker.offset(), now_ms(), self._present.values()
        due = [record for record in map(self._state.records.get, names) if record and record.is_due(now)]
        decisions = [
            decide(
                each,
                self._crew,
                now=now,
                up_since=up_since(each, registrations, now),
                saves=self._tracker.saves(each),
            )
            for each in due
        ]
        await self._append(decisions, offset)

    async def _note_refusals(self) -> None:
        if not (failing := self._outbox.failing):
            return
        waiting = {job.name: job.queue for job in self._state.jobs.values() if job.stage == "unsent"} | self._blocked
        texts = {
            name: stalls.refused(queue, failing[queue][1]) for name, queue in waiting.items() if queue in failing
        }
        records = filter(None, map(self._state.records.get, texts))
        await self._append(
            [amend(each, obstacle=texts[each.name]) for each in records if each.obstacle != texts[each.name]]
        )

    async def _append(self, events: Sequence[Event], ledger_offset: int = 0) -> None:
        records = self._state.records
        before = {event.name: records.get(event.name) for event in events if isinstance(event, Change)}
        for error in await self._log.append(events, leader=self._token, ledger_offset=ledger_offset):
            log_refusal(error)
        log_standstills(before, records)

    async def _follow_registrations(self) -> None:
        before = set(self._present), set(self._absent)
        if self._state.members.keys() == before[0] | before[1] and time.monotonic() < self._next_ping:
            return
        await self._ping()
        cutoff = time.monotonic() - _RECONNECT_GRACE
        await self._append([Left(token) for token, since in self._absent.items() if since < cutoff])
        registrations = self._state.members
        self._absent = {token: since for token, since in self._absent.items() if token in registrations}
        self._present = {
            token: registration for token, registration in registrations.items() if token not in self._absent
        }
        if before != (set(self._present), set(self._absent)):
            self._crew = LiveWorkers(registrations.values())
            records, absent = self._state.records.values(), [registrations[token] for token in self._absent]
            await self._append(list(reconcile(records, self._present.values(), now_ms(), absent=absent)))

    async def _ping(self) -> None:
        """Find the workers whose queues have disappeared with their connections."""
        names = self._outbox.topology.names
        if others := [token for token in self._state.members if token != self._token]:
            pings = [envelope_to(names, worker_queue_name(names, token)) for token in others]
            with suppress(TimeoutError):  # a queue on a node that has just died does not answer
                async with asyncio.timeout(_PING_EVERY):
                    for token, state in zip(
                        others, await publish_confirmed(self._log.connection, pings), strict=True
                    ):
                        if state == PublishState.RETURNED:
                            self._absent.setdefault(token, time.monotonic())
                        elif state == PublishState.STORED:  # a new binding can reach this node late
                            self._absent.pop(token, None)
        self._next_ping = time.monotonic() + _PING_EVERY

    def _find_due(self, now: int) -> list[Record]:
        """Return the schedules to plan. Those that cannot get a job at the moment catch up later."""
        if self._idle_from <= now < self._idle_until and not (self._is_behind or self._blocked):
            return []
        self._idle_from, self._idle_until = 0, math.inf
        self._is_behind, self._blocked, failing = False, {}, self._outbox.failing
        due = []
        for record in self._state.records.values():
            if not record.is_due(now):
                self._narrow_idle_range(record)
            elif failing and (queue := self._crew.follow(record.definition).template.queue) in failing:
                self._blocked[record.name] = queue
            elif self._tracker.is_searching(record):
                self._is_behind = True
            else:
                due.append(record)
        self._is_behind |= len(due) > _BATCH
        return sorted(due, key=lambda record: record.wake or math.inf)[:_BATCH]

    def _narrow_idle_range(self, record: Record) -> None:
        if record.is_active:
            self._idle_from = max(self._idle_from, record.position.rewinds_before)
            self._idle_until = min(self._idle_until, record.wake)
