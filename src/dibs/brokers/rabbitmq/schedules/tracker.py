"""Finds out when the schedules' jobs end: from the ledger, or by searching for jobs that left no trace there.

The leader follows the ledger only while a job is unfinished. With `ledger=off` this module does nothing.
"""

import asyncio
import logging
import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import partial

from pika import exceptions

from dibs.brokers.rabbitmq.amqp import errors
from dibs.brokers.rabbitmq.amqp.probe import ask_each
from dibs.brokers.rabbitmq.gate.rpc_client import RpcClient
from dibs.brokers.rabbitmq.ledger import entries
from dibs.brokers.rabbitmq.ledger.reader import Batch, StreamReader, end_of
from dibs.brokers.rabbitmq.ledger.replies import Replies
from dibs.brokers.rabbitmq.ledger.streams import Streams
from dibs.brokers.rabbitmq.queues.consumer.receiver import Receiver
from dibs.brokers.rabbitmq.queues.topology import GATE, Topology
from dibs.brokers.rabbitmq.schedules.log import ScheduleLog
from dibs.brokers.rabbitmq.schedules.state import Event, LedgerRead, Stage, Staged, Unfinished
from dibs.errors import BrokerError
from dibs.ledger.snapshot import WorkerInfo
from dibs.model.checkpoints import count_saves
from dibs.model.headers import CHECKPOINT
from dibs.model.keys import KEYS
from dibs.model.message import now_ms
from dibs.process.threads import Pool
from dibs.schedules.changes import TickEnded, summarize_error
from dibs.schedules.records import Record

_log = logging.getLogger("dibs.rabbitmq")

#: Seconds that the reader stays open for the next tick.
_LINGER = 900.0
#: Seconds between two searches, and before a job that a worker held is searched again.
_SEARCH_EVERY, _HELD_FOR = 2.0, 10.0
#: A job is gone if so many searches in a row miss it. A dead worker's long job takes five seconds to return.
_MISSES = 4
#: The most messages of the ledger that a successor must read again.
_REREAD = 5000
#: Seconds for a question to the workers.
_TIMEOUT = 10.0
#: Seconds after which an unfinished search ends the term, because ticks may be waiting for it.
_STUCK = 60.0


class Tracker:
    """Turns the fate of unfinished jobs into events for the log."""

    def __init__(self, log: ScheduleLog, receiver: Receiver, topology: Topology) -> None:
        self._log = log
        self._state = log.state
        self._address = receiver.address
        self._control = receiver.control
        self._topology = topology
        self._streams = receiver.streams
        self._events: list[Event] = []
        self._reader: StreamReader | None = None
        #: The monotonic time until which the reader stays open for the next tick.
        self._needed_until = 0.0
        #: The end of the ledger when the reader was opened, and whether events before it are still to be taken.
        self._backlog_end, self._has_backlog = 0, False
        self._replies: Replies | None = None
        self._rpc_client: RpcClient | None = None
        self._threads = Pool("dibs-search", is_daemon=True)
        self._has_warned = False
        #: How often each suspect was missed. The jobs of former terms start as suspects.
        self._misses = dict.fromkeys(self._state.jobs if self._streams else (), 0)
        #: The monotonic time from which each job is searched.
        self._search_at = dict.fromkeys(self._misses, 0.0)
        #: Jobs whose queue was purged after they were due, so they are not among its ready jobs.
        self._purged: set[str] = set()
        #: How often each job has saved, according to the entries that this leader has read.
        self._saves: dict[str, int] = {}

    @property
    def has_doubts(self) -> bool:
        """Whether outcomes are unread, or a job may have to be published again."""
        suspects = filter(None, map(self._state.jobs.get, self._misses))
        return self._has_backlog or any(job.stage == "sent" for job in suspects)

    def is_searching(self, record: Record) -> bool:
        """Tell whether the schedule's tick must wait, because the job that would make it skip may have ended."""
        unfinished = () if record.definition.overlap else record.unfinished()
        return any(self._has_backlog or job_id in self._misses for job_id in unfinished)

    def saves(self, record: Record) -> int:
        """Return the value of `Advance.saves` for a schedule."""
        return sum(self._saves.get(job_id, 0) for job_id in record.unfinished())

    async def offset(self) -> int:
        """Return an offset of the ledger before the outcomes of all jobs that are enqueued from now on."""
        if self._reader is not None and self._reader.is_open:
            return self._reader.next or 0
        if self._streams is None:
            return 0
        try:
            return await end_of(self._log.connection, self._streams.names.ledger)
        except exceptions.ChannelClosedByBroker as error:
            if error.reply_code != errors.NOT_FOUND:
                raise
            await self._streams.declare(self._log.connection)
            return 0

    async def follow(self) -> None:
        """Start or stop reading the ledger."""
        jobs, now = self._state.jobs, time.monotonic()
        if jobs:
            self._needed_until = now + _LINGER
        if self._reader is not None and not (now < self._needed_until and self._reader.is_open):
            reader, self._reader = self._reader, None
            await reader.close()
        if jobs and self._reader is None and self._streams is not None:
            start = max(self._state.ledger_offset, min(job.ledger_offset for job in jobs.values()))
            end = await self.offset()
            self._reader = await StreamReader.open(
                self._log.connection,
                self._streams.names.ledger,
                start=start if 0 < start <= end else "first",  # a shorter ledger is a new one
                on_batch=self._take,
            )
            self._backlog_end = end

    def take_events(self) -> list[Event]:
        """Return the events since the last call."""
        events, self._events = self._events, []
        offset = self._reader and self._reader.next
        self._has_backlog = self._reader is not None and (offset or 0) < self._backlog_end
        if offset and (events or (self._state.jobs and offset - self._state.ledger_offset > _REREAD)):
            events.append(LedgerRead(offset))
        return events

    async def search(self) -> None:
        """Search for ever. A due job is missing if its queue is empty and no worker holds it."""
        while True:
            now, jobs = time.monotonic(), self._state.jobs
            self._search_at = {job_id: self._search_at.get(job_id, now) for job_id in jobs}
            self._purged.intersection_update(jobs)
            self._saves = {job_id: count for job_id, count in self._saves.items() if job_id in jobs}
            due = {key: job for key, job in jobs.items() if self._search_at[key] < now and job.stage != "unsent"}
            due = {key: job for key, job in due.items() if job.due <= now_ms()}
            stages: dict[str, Stage] = {key: job.stage for key, job in due.items()}
            async with asyncio.timeout(_STUCK):
                missing = await self._find_missing(due, self._streams) if due and self._streams else []
                if missing or self._misses:
                    await self._count_misses({key: stages[key] for key in missing})
            await asyncio.sleep(_SEARCH_EVERY)

    async def find_waiting(self, ids: Collection[str]) -> list[str]:
        """Return those of these jobs that no worker holds, as far as all workers say so."""
        if not ids or self._streams is None or (workers := await self._ask_workers(self._streams)) is None:
            return []
        executors = [(worker, executor) for worker in workers for executor in worker.executors]
        held = {running.id for _, executor in executors for running in executor.running}
        unsure = {queue for worker, each in executors if each.held > len(each.running) for queue in worker.queues}
        jobs = self._state.jobs
        return [each for each in ids if each in jobs and each not in held and jobs[each].queue not in unsure]

    def close(self) -> None:
        """Close the connections for questions to the workers."""
        for each in (self._replies, self._rpc_client):
            if each is not None:
                each.close()

    def _take(self, batch: Batch) -> None:
        jobs = self._state.jobs
        for _, body in batch if jobs else ():
            for entry in entries.decode(body):
                if type(entry) is entries.Settled:
                    if entry.id in jobs or entry.id.endswith("Z"):
                        self._end(entry)
                elif type(entry) is entries.Dropped:
                    self._events += [
                        TickEnded(jobs[each].name, each, "gone", 0) for each in entry.ids or () if each in jobs
                    ]
                elif type(entry) is entries.Merged and entry.id in jobs and entry.id != entry.into:
                    self._events.append(TickEnded(jobs[entry.id].name, entry.id, "skipped", 0))
                elif type(entry) is entries.Purged:
                    self._purge(entry)
                elif type(entry) is entries.Noted and entry.checkpoint is not None and entry.id in jobs:
                    self._saves[entry.id] = count_saves({CHECKPOINT: entry.checkpoint})
        if self._events or self._has_backlog:
            self._log.news.set()

    def _end(self, entry: entries.Settled) -> None:
        if job := self._state.jobs.get(entry.id):
            name = job.name
        else:  # replayed, or too old for the history
            name = entry.id.rpartition("@")[0]
            if name not in self._state.records or self._state.records[name].definition.template.task != entry.task:
                return
        self._purged.discard(entry.id)
        if entry.id in self._misses:
            self._misses[entry.id] = 0
        if entry.outcome == "retry":
            self._events.append(Staged(entry.id, "stored", entry.due or entry.at))
        elif entry.outcome == "dead":
            self._events.append(
                TickEnded(name, entry.id, "dead", entry.at, summarize_error(entry.reason, entry.error))
            )
        else:
            self._events.append(
                TickEnded(name, entry.id, "done" if entry.outcome == "done" else "cancelled", entry.at)
            )

    def _purge(self, entry: entries.Purged) -> None:
        for job_id, job in self._state.jobs.items():
            if job.queue == entry.queue and job.due <= entry.at and job.stage != "unsent":
                self._purged.add(job_id)
                self._events.append(Staged(job_id, "stored"))  # so that it is not published again

    async def _find_missing(self, jobs: Mapping[str, Unfinished], streams: Streams) -> list[str]:
        names = self._topology.names
        depths = await ask_each({job.queue for job in jobs.values()}, lambda queue: self._depth(names.stored(queue)))
        empty = {queue for queue, depth in depths.items() if isinstance(depth, tuple) and not depth[0]}
        if empty and self._uses_gate(jobs):
            empty = await self._without_gated_jobs(empty)
        unlisted = [job_id for job_id, job in jobs.items() if job.queue in empty or job_id in self._purged]
        if not unlisted or (workers := await self._ask_workers(streams)) is None:
            return []
        executors = [(worker, executor) for worker in workers for executor in worker.executors]
        held = jobs.keys() & {running.id for _, executor in executors for running in executor.running}
        self._search_at |= dict.fromkeys(held, time.monotonic() + _HELD_FOR)
        self._purged -= held
        self._events += [Staged(job_id, "stored") for job_id in held if jobs[job_id].stage == "sent"]
        unsure = {queue for worker, each in executors if each.held > len(each.running) for queue in worker.queues}
        return [job_id for job_id in unlisted if job_id not in held and jobs[job_id].queue not in unsure]

    def _uses_gate(self, jobs: Mapping[str, Unfinished]) -> bool:
        if self._control is not None and GATE in self._control.features:
            return True
        records = (self._state.records.get(job.name) for job in jobs.values())
        return any(KEYS in record.definition.template.headers for record in records if record)

    async def _without_gated_jobs(self, queues: set[str]) -> set[str]:
        """Return the queues that are known to have no due job in the gate, where unique and limited jobs wait."""
        self._rpc_client = self._rpc_client or RpcClient(self._address, self._topology.names)
        try:
            answer = await self._threads.run(partial(self._rpc_client.ask, "counts", "", _TIMEOUT))
        except BrokerError:
            return set()
        return set() if answer is None else {queue for queue in queues if not answer.counts.get(queue)}

    async def _ask_workers(self, streams: Streams) -> list[WorkerInfo] | None:
        """Return the workers' reports, or None if one is missing: a frozen worker still holds its jobs."""
        self._replies = self._replies or Replies(self._address, streams, lambda _: None)
        try:
            workers = await self._threads.run(self._replies.ping(_TIMEOUT))
            _, connected = await self._depth(streams.names.present)
        except (BrokerError, exceptions.ChannelClosedByBroker) as error:
            if not self._has_warned:
                _log.warning("Cannot ask the workers, so a purged job would block its schedule. error=%s", error)
            self._has_warned = True
            return None
        return workers if len(workers) >= connected else None

    async def _depth(self, queue: str) -> tuple[int, int]:
        return await self._topology.probe.depth(self._log.connection, queue) or (0, 0)

    async def _count_misses(self, missing: Mapping[str, Stage]) -> None:
        """Take each job's stage from before the search. A job that was confirmed since may have just arrived."""
        is_ledger_read = False
        if (reader := self._reader) is not None:
            with suppress(exceptions.ChannelClosedByClient):  # it was closed meanwhile
                await reader.reach(await reader.end() if missing else 0)
                is_ledger_read = True
        self._misses = {job_id: self._misses.get(job_id, 0) + is_ledger_read for job_id in missing}
        for job_id, count in self._misses.items():
            if count >= _MISSES and (job := self._state.jobs.get(job_id)) and job.stage == missing[job_id]:
                self._misses[job_id] = 0
                is_lost = job.stage == "sent"
                self._events.append(Staged(job_id, "unsent") if is_lost else TickEnded(job.name, job_id, "gone", 0))
        self._log.news.set()
