"""Finds the outcomes of awaited jobs in the ledger stream, without an index. Runs on a connection's I/O thread.

One reader follows the stream live. Earlier outcomes are searched in rounds, each for all newly awaited jobs. A round
also keeps the results of later jobs, because a loop over jobs asks for those next. A round opens no reader
if the live one has kept the entries in question.
"""

import asyncio
import contextlib
import math
from collections import deque
from collections.abc import Callable, Collection

from pika import exceptions

from dibs.brokers.rabbitmq.amqp import errors
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.ledger import entries
from dibs.brokers.rabbitmq.ledger.entries import Awaiting, Enqueued, Merged, Replayed, Settled, is_earlier
from dibs.brokers.rabbitmq.ledger.reader import Batch, IdleTimer, StreamReader, end_of, offset_at
from dibs.brokers.rabbitmq.ledger.streams import Streams
from dibs.model.message import now_ms

#: Extra seconds to read, against rounding errors.
_SLACK = 5
#: Seconds to collect jobs for a round.
_GATHERED_WITHIN = 0.01
#: Seconds before a failed round is retried.
_PAUSE = 1.0
#: The most bytes of results that a round keeps for jobs that are not awaited, and what each counts for besides.
_PASSED_BYTES, _ENTRY_BYTES = 16 * 1024 * 1024, 1000
#: The most bytes of the newest entries that are kept, and what each counts for besides.
_RECENT_BYTES, _MESSAGE_BYTES = 4 * 1024 * 1024, 200
#: A generated id begins with this many characters that sort by its time.
_TIME_LENGTH = 13


class _Recent:
    """The newest entries of the live reader."""

    def __init__(self, offset: int) -> None:
        #: All entries from this offset and this local time on are here.
        self._offset, self._since = offset, now_ms()
        #: The time of its arrival, the offset and the body of each.
        self._entries: deque[tuple[int, int, bytes]] = deque()
        self._bytes = 0

    def add(self, batch: Batch) -> None:
        now = now_ms()
        for offset, body in batch:
            self._entries.append((now, offset, body))
            self._bytes += len(body) + _MESSAGE_BYTES
        while self._bytes > _RECENT_BYTES:
            arrived, offset, body = self._entries.popleft()
            self._offset, self._since = offset + 1, arrived + 1
            self._bytes -= len(body) + _MESSAGE_BYTES

    def read(self, offset: float, since: float) -> Batch | None:
        """Return the entries from an offset or a time on, whichever is earlier. None if some are missing."""
        if offset < self._offset or since < self._since:
            return None
        return [(place, body) for arrived, place, body in self._entries if place >= offset or arrived >= since]


class ResultWatcher:
    """Watches the jobs that one process waits for, across reconnects."""

    def __init__(
        self,
        streams: Streams,
        on_ended: Callable[[Settled | Merged], None],
        on_refused: Callable[[Collection[str], BaseException], None],
    ) -> None:
        """`on_ended` gets outcomes and merges. `on_refused` gets the ids if the stream is missing or forbidden."""
        self._streams = streams
        self._stream = streams.names.ledger
        self._on_ended = on_ended
        self._on_refused = on_refused
        #: The earliest time (ms since 1970) and offset at which each job may have ended.
        self._wanted: dict[str, tuple[int, int | None]] = {}
        #: The jobs for the next round.
        self._fresh: set[str] = set()
        self._connection: AmqpConnection | None = None
        self._live: StreamReader | None = None
        self._recent = _Recent(0)
        self._round: asyncio.Task[None] | None = None
        #: The outcomes found in this round. A later replay entry may still void them.
        self._found: dict[str, list[Settled]] = {}
        #: The done jobs that the last round has passed, from the time of the first awaited id on.
        self.passed: dict[str, Settled] = {}
        self._first_time = ""
        self._room = 0
        self._idle = IdleTimer()

    def search_for(self, id: str, *, since: int, offset: int | None = None) -> None:  # noqa: A002 -- the API's word
        """Watch a job until it is forgotten. It did not end before the local time `since` or `offset`."""
        if id not in self._wanted or offset is not None:
            self._wanted[id] = since, offset
        self._fresh.add(id)
        self._begin()

    def forget(self, id: str) -> None:  # noqa: A002
        """Stop watching a job."""
        self._wanted.pop(id, None)
        self._fresh.discard(id)
        self._rest()

    def on_open(self, connection: AmqpConnection) -> None:
        """Resume on this connection."""
        self._connection = connection
        self._fresh.update(self._wanted)
        self._begin()

    def on_lost(self) -> None:
        """Pause until the next connection."""
        self._connection = self._live = None
        if self._round is not None:
            self._round.cancel()
            self._round = None

    def _begin(self) -> None:
        if self._fresh and self._connection is not None and self._round is None:
            self._round = asyncio.get_running_loop().create_task(self._search(self._connection))

    async def _search(self, connection: AmqpConnection) -> None:
        """Run rounds until no new job is left."""
        pause = _GATHERED_WITHIN
        while self._fresh and connection.is_open:
            await asyncio.sleep(pause)
            searched, self._fresh = self._fresh, set()
            try:
                await self._search_stream(connection, searched)
                pause = _GATHERED_WITHIN
            except exceptions.AMQPError as error:
                why = error if errors.code_of(error) == errors.ACCESS_REFUSED else self._streams.absence
                if why is not None:
                    for job_id in searched:
                        self._wanted.pop(job_id, None)
                    self._on_refused(searched, why)
                    continue
                self._fresh |= searched & self._wanted.keys()
                pause = _PAUSE
        self._round = None
        self._rest()

    async def _search_stream(self, connection: AmqpConnection, searched: set[str]) -> None:
        wanted = [self._wanted[job_id] for job_id in searched if job_id in self._wanted]
        if not wanted:
            return
        offset = min((offset for _, offset in wanted if offset is not None), default=math.inf)
        since = min((since for since, offset in wanted if offset is None), default=math.inf) - 1000 * _SLACK
        self._found.clear()
        self.passed, self._first_time, self._room = {}, min(searched)[:_TIME_LENGTH], _PASSED_BYTES
        if (recent := await self._read_recent(offset, since)) is not None:
            self._take_old(recent)
            self._report_found()
            return
        start = end = await end_of(connection, self._stream)
        if since < math.inf:
            # By age, as the server has a clock of its own.
            found = await offset_at(connection, self._stream, f"{max(_SLACK, int(now_ms() - since) // 1000)}s")
            start = end if found is None else min(end, found)
        reader = await StreamReader.open(
            connection,
            self._stream,
            start=int(min(start, offset)),
            on_batch=self._take_old,
            on_closed=self._on_closed,
        )
        await reader.reach(end)
        self._report_found()
        if self._live is None or not self._live.is_open:
            self._live, self._recent = reader, _Recent(reader.next or 0)
            reader.on_batch = self._take_live
        else:
            await reader.close()

    async def _read_recent(self, offset: float, since: float) -> Batch | None:
        live = self._live
        if live is None or not live.is_open:
            return None
        await live.reach(await live.end())  # a replay may void an outcome
        return self._recent.read(offset, since)

    def _report_found(self) -> None:
        for ends in tuple(self._found.values()):
            for end in ends:
                self._report(end)
        self._found.clear()

    def _on_closed(self, error: BaseException) -> None:
        """Search for all jobs again. If the stream was deleted, its offsets are void."""
        if isinstance(error, exceptions.ChannelClosedByClient):
            self._wanted = {job_id: (since, None) for job_id, (since, _) in self._wanted.items()}
        self._fresh.update(self._wanted)
        self._begin()

    def _take_old(self, batch: Batch) -> None:
        for _, body in batch:
            for entry in entries.decode(body):
                if isinstance(entry, Settled):
                    if entry.id in self._wanted and entry.is_final:
                        self._found.setdefault(entry.id, []).append(entry)
                    elif self._room > 0 and entry.outcome == "done" and entry.id > self._first_time:
                        self._pass(entry)
                elif isinstance(entry, Merged) and entry.id in self._wanted:
                    self._on_ended(entry)
                elif isinstance(entry, Enqueued) and entry.id in self._found:  # the id may have had an earlier job
                    self._found[entry.id] = [
                        end for end in self._found[entry.id] if not is_earlier(end.enqueued, entry.enqueued)
                    ]
                elif isinstance(entry, Awaiting) and (ends := self._found.get(entry.id)):
                    ends[:] = [end for end in ends if not entry.revives(end.reason, end.at)]
                elif isinstance(entry, Replayed):
                    for job_id in self._found.keys() & entry.ids:
                        self._found[job_id] = [
                            end
                            for end in self._found[job_id]
                            if end.at >= entry.at or is_earlier(entry.enqueued, end.enqueued)
                        ]

    def _pass(self, entry: Settled) -> None:
        self._room -= _ENTRY_BYTES + len(entry.result or b"") + len(entry.fixes) + sum(map(len, entry.log))
        self.passed.setdefault(entry.id, entry)

    def _take_live(self, batch: Batch) -> None:
        self._recent.add(batch)
        wanted = self._wanted
        for _, body in batch if wanted else ():
            for entry in entries.decode(body):
                if isinstance(entry, Settled) and entry.id in wanted and entry.is_final:
                    self._report(entry)
                elif isinstance(entry, Merged) and entry.id in wanted:
                    self._on_ended(entry)

    def _report(self, entry: Settled) -> None:
        if entry.id in self._wanted:
            self._on_ended(entry)

    def _rest(self) -> None:
        """Stop following the stream after a while if no job is awaited."""
        if not self._wanted and self._live is not None:
            self._idle.restart(self._stop)

    def _stop(self) -> None:
        self.passed = {}
        reader = self._live
        if not self._wanted and reader is not None and self._round is None:
            self._live, self._recent = None, _Recent(0)
            self._round = asyncio.get_running_loop().create_task(self._close(reader))

    async def _close(self, reader: StreamReader) -> None:
        with contextlib.suppress(exceptions.AMQPError):
            await reader.close()
        self._round = None
        self._begin()
