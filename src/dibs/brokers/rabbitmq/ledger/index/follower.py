"""Keeps a process's index of the ledger up to date, by writing it or by waiting for the process that does.

One process at a time writes an index. Another one takes over if the writer exits or makes no progress. After the
first request, the follower reads the stream until it is closed. It has a connection of its own, because reading can
keep the I/O thread busy for a long time.
"""

import asyncio
import contextlib
import logging
import sqlite3
import time
from collections.abc import Callable, Coroutine, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
from pika import exceptions

from dibs.brokers.rabbitmq.amqp import errors
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.amqp.link import AmqpLink
from dibs.brokers.rabbitmq.amqp.shared_request import SharedRequest
from dibs.brokers.rabbitmq.ledger.control import CancelRequests
from dibs.brokers.rabbitmq.ledger.index.index import Index, Overtaken, digest_of
from dibs.brokers.rabbitmq.ledger.index.index_file import VERSION, IndexLock, identity_of, path_of, remove
from dibs.brokers.rabbitmq.ledger.reader import OWN_ENTRIES, Batch, StreamEnd, StreamReader
from dibs.brokers.rabbitmq.ledger.streams import Streams, refusal
from dibs.errors import BrokerUnavailable, LedgerUnavailable
from dibs.model.url import Address
from dibs.process.deadlines import limited
from dibs.system.fork_guard import delaying_forks

_log = logging.getLogger("dibs.rabbitmq")


#: Seconds for which received messages are collected into one write, and the largest size of a write.
_GATHERED_WITHIN, _MOST_GATHERED = 0.005, 2000
#: The longest wait, in seconds, before the position of the index is checked again.
_SLICE = 0.25
#: Seconds between checks whether another process has written.
_PAUSE = 0.01
#: Seconds before a request is retried that the server could not serve yet.
_DOWN_PAUSE = 0.1
#: How many times a damaged index is rebuilt before the damage is reported as an error.
_MOST_DAMAGES = 3
#: Seconds without progress after which the writing process counts as dead or stopped.
_DEAD_AFTER = 3.0
#: The server's reply codes for a stream that is forbidden or missing.
_FINAL = frozenset({errors.ACCESS_REFUSED, errors.NOT_FOUND, errors.PRECONDITION_FAILED})


class Follower:
    """The reader of one ledger in one process. May be shared between threads."""

    def __init__(self, address: Address, streams: Streams, *, timeout: float) -> None:
        """Connect to nothing yet.

        Args:
            address: of the server.
            streams: of the namespace.
            timeout: seconds that it may be without a step before it is given up.

        Raises:
            LedgerUnavailable: this Python's SQLite is too old for the index.
        """
        if sqlite3.sqlite_version_info < (3, 37):  # STRICT tables
            raise LedgerUnavailable(
                f"This Python has SQLite {sqlite3.sqlite_version}; the local index of RabbitMQ's ledger needs 3.37 "
                "or newer. Use a newer Python build. Enqueueing and running jobs work without the index."
            )
        #: How many entries the server deleted before they were read.
        self.missed = 0
        self.path = path_of(address, streams.names.ledger)
        self._address = address
        self._streams = streams
        self._name = streams.names.ledger
        self._timeout = timeout
        self._doing = f"reading {self._name}"
        self._claim = IndexLock(self.path)
        #: None: another process has it.
        self._index: Index | None = None
        self._reader: StreamReader | None = None
        #: Distinguishes the current reader's messages from late ones of a reader for an earlier index.
        self._reading = object()
        #: The messages that were received and are not written yet.
        self._gathered: Batch = []
        self._timer: asyncio.TimerHandle | None = None
        #: The last indexed message has not been received again yet. It shows whether the stream is still the same.
        self._is_checking = False
        self._trouble: LedgerUnavailable | None = None
        self._closing: asyncio.Task[None] | None = None
        #: For as long as `_reader` cannot tell the stream's end.
        self._end = StreamEnd(self._name)
        self._cancels = CancelRequests(streams.names.control)
        #: How often the file was found damaged.
        self._damages = 0
        #: When the writing process last made progress, and its position.
        self._step = (0.0, -1)
        self._beginning = SharedRequest(self._begin)
        self._link = AmqpLink(address, "ledger", on_lost=self._on_lost)

    def refresh(self, on_progress: Callable[[int, int], None] | None = None) -> None:
        """Bring the index up to the current end of the ledger. See `Ledger.refresh`."""
        start: int | None = None
        place, end = -1, 0
        moved, patience = time.monotonic(), limited(self._timeout)
        while start is None or place < end:
            try:
                if start is None:
                    end, start = self._link.run(self._beginning.run, self._timeout, self._doing)
                reached = self._link.run(partial(self._advance, end), self._timeout, self._doing)
            except BrokerUnavailable:  # a lost connection comes back by itself
                if time.monotonic() - moved > patience:
                    raise
                time.sleep(_DOWN_PAUSE)
                continue
            if on_progress is not None:
                on_progress(max(0, min(reached, end) - start), max(0, end - start))
            if reached != place:
                place, moved, patience = reached, time.monotonic(), limited(self._timeout)
            elif time.monotonic() - moved > self._timeout:
                raise LedgerUnavailable(
                    f"The index of {self._name} at {self.path} has been stuck at entry {reached} of {end} for "
                    f"{self._timeout:g} s. Check for a full disk, or a stopped process that is writing it."
                )

    def ask[T](self, question: Callable[[sqlite3.Connection], T]) -> T:
        """Run `question` on a snapshot of the index. If the index is damaged, rebuild it and run `question` again.

        Raises:
            LedgerUnavailable: it can't be read.
        """
        for is_again in (False, True):
            try:
                with _open_index(self.path) as connection:
                    connection.execute("BEGIN")  # otherwise a merge between two of its statements would hide a job
                    return question(connection)
            except sqlite3.Error as error:
                if is_again or not _is_damage(error):
                    raise LedgerUnavailable(f"The index at {self.path} can't be read: {error}.") from error
                self._link.run(partial(self._replace, str(error)), self._timeout, self._doing)
            self.refresh()
        raise AssertionError  # the second time returns, or raises

    def cancel_asked(self, jobs: Mapping[str, int | None]) -> dict[str, int]:
        """Return the time of each job's last cancel request. See `CancelRequests.find`."""
        return self._link.repeat(partial(self._cancels.find, jobs=jobs), self._timeout, self._doing)

    def close(self) -> None:
        """Close the connection and the index. Safe to call twice."""
        self._link.close()
        self._step_down()  # the I/O thread has ended

    # The methods below run on the I/O thread.

    def _on_lost(self, _: BaseException) -> None:
        self._reader = None  # the next refresh resumes where the index ends

    async def _begin(self, connection: AmqpConnection) -> tuple[int, int]:
        """Return where the stream ends now, and how far the index is."""
        self._trouble = None
        end = await self._explained(self._find_end(connection))
        with self._writing():
            if self._index is not None and not self._claim.is_held():  # the file may now be another version's
                self._step_down()
            if self._index is None and self._claim.take():
                self._index = Index(self.path, identity_of(self._address, self._name))
            if self._index is not None:
                self._index.prune()  # there may have been no write for a long time
        if self._index is not None and end < (known := self._index.next):
            end = await self._explained(
                self._find_end(connection)
            )  # entries may have been added since the last check
            if self._index is not None and end < known:
                self._rebuild("the stream is shorter than the index")
        await self._follow(connection)  # even if there is nothing to read now, as other processes wait for our writes
        return end, self._place()

    async def _replace(self, reason: str, connection: AmqpConnection) -> None:  # noqa: ARG002 -- what a link runs
        """Discard an index that cannot be read."""
        if self._index is not None:
            self._rebuild(reason)
            return
        with self._writing():  # its writer notices, and steps down
            remove(self.path)

    async def _find_end(self, connection: AmqpConnection) -> int:
        while True:
            try:
                if self._reader is None or not self._reader.is_open:
                    return await self._end.find(connection)
                return await self._reader.end()
            except exceptions.ChannelClosedByBroker as error:
                if errors.is_down(error):  # it comes up later than the server
                    await asyncio.sleep(_DOWN_PAUSE)
                elif errors.code_of(error) == errors.NOT_FOUND:
                    await self._streams.declare(connection)  # nothing was recorded yet
                else:
                    raise

    async def _advance(self, end: int, connection: AmqpConnection) -> int:
        """Wait for a moment, or until the index reaches `end`. Return its position."""
        deadline = time.monotonic() + _SLICE
        while (place := self._place()) < end and time.monotonic() < deadline:
            if self._index is None:
                self._take_over(place)
            await self._follow(connection)
            await asyncio.sleep(_PAUSE if self._index is None else 0.002)
        return place

    def _place(self) -> int:
        if self._index is not None:
            return self._index.next
        try:
            with _open_index(self.path) as connection:
                version, place = connection.execute("SELECT version, next FROM dibs_index").fetchone()
                return int(place) if version == VERSION else 0  # another version's index is taken over
        except sqlite3.Error, TypeError:
            return 0  # its writer has not created it yet

    def _take_over(self, place: int) -> None:
        """Become the writer if the current one has exited, or has made no progress for a long time."""
        now = time.monotonic()
        if self._step[1] != place:
            self._step = now, place
        with self._writing():
            is_ours = self._claim.take()
            if not is_ours and now - self._step[0] > _DEAD_AFTER:
                _log.info("The process that writes the ledger index is stalled; taking over. path=%s", self.path)
                self._step = now, -1
                is_ours = self._claim.usurp()
            if is_ours:
                self._index = Index(self.path, identity_of(self._address, self._name))

    async def _follow(self, connection: AmqpConnection) -> None:
        """Make sure that the stream is being read, if this process writes the index.

        Raises:
            LedgerUnavailable: it can't be written.
        """
        if self._trouble is not None:
            raise self._trouble
        if self._index is not None and (self._reader is None or not self._reader.is_open):
            await self._explained(self._read(connection))

    async def _read(self, connection: AmqpConnection) -> None:
        """Start reading at the last indexed message, which shows whether the stream is still the same."""
        index = self._index
        if index is None:
            return
        self._is_checking = index.digest is not None
        start = index.next - 1 if self._is_checking else index.next or "first"
        self._stop_reading()
        reading = self._reading
        reader = await StreamReader.open(connection, self._name, start=start, on_batch=partial(self._take, reading))
        if self._reading is reading:
            self._reader = reader
            self._end.close()
        else:  # the index was rebuilt in the meantime
            await reader.close()

    def _take(self, reading: object, batch: Batch) -> None:
        if self._reading is not reading:
            return
        self._gathered += batch
        if self._timer is None:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(_GATHERED_WITHIN, self._flush)

    def _flush(self) -> None:
        """Write the received messages."""
        self._timer = None
        batch, self._gathered = self._gathered, []
        index = self._index
        if index is None or not batch:
            return
        with self._writing():
            tolerated = OWN_ENTRIES
            if self._is_checking:
                self._is_checking = False
                offset, body = batch[0]
                if offset >= index.next:
                    tolerated = 0  # the last entry that was read is deleted, so the next ones may be too
                elif digest_of(body) != index.digest:
                    raise _Changed
                else:
                    del batch[0]
            batch = self._skip_gaps(index, batch, tolerated)
            for start in range(0, len(batch), _MOST_GATHERED):
                index.apply(batch[start : start + _MOST_GATHERED])

    def _skip_gaps(self, index: Index, batch: Batch, tolerated: int) -> Batch:
        """Return the entries after the last gap, and empty the index if there is a gap.

        Any job may have ended in the gap, and any release or error may have begun there.
        """
        expected, start = index.next, None
        for position, (offset, _) in enumerate(batch):
            if expected and offset - expected > tolerated:
                self._miss(expected, offset)
                start = position
            expected, tolerated = offset + 1, OWN_ENTRIES
        if start is not None:
            index.reset()
        return batch[start:]

    def _miss(self, expected: int, offset: int) -> None:
        self.missed += offset - expected
        _log.warning(
            "The server deleted ledger entries before they were read, so some job history is missing. "
            "Rebuilding the index from the rest. stream=%s missed=%d",
            self._name,
            offset - expected,
        )

    @contextlib.contextmanager
    def _writing(self) -> Iterator[None]:
        """Step down if another process has taken the index over, and rebuild the index if it is damaged."""
        try:
            with delaying_forks():
                yield
        except Overtaken:
            self._step_down()
        except _Changed:
            self._rebuild("the stream was replaced")
        except OSError as error:
            self._fail(error)
        except sqlite3.OperationalError as error:
            # No other process writes, so the one that holds the lock was stopped during a write.
            is_blocked = error.sqlite_errorcode in {sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED}
            if is_blocked and self._claim.is_held():
                self._rebuild(str(error))
            else:
                self._fail(error)
        except (sqlite3.DatabaseError, msgspec.DecodeError) as error:
            self._damages += 1
            if self._damages > _MOST_DAMAGES:
                self._fail(error)
            else:
                self._rebuild(str(error))

    def _fail(self, error: Exception) -> None:
        self._trouble = LedgerUnavailable(
            f"The index at {self.path} can't be written: {error}. Fix that, or add index=/another/path to the URL."
        )
        self._step_down()

    def _rebuild(self, reason: str) -> None:
        _log.info("Rebuilding the ledger index. path=%s reason=%s", self.path, reason)
        self._stop_reading()
        try:
            if self._index is not None:
                with delaying_forks():
                    self._index.reset()
        except (OSError, sqlite3.Error) as error:
            self._fail(error)

    def _stop_reading(self) -> None:
        reader, self._reader = self._reader, None
        self._reading = object()
        self._gathered = []
        if reader is not None and reader.is_open:
            self._closing = asyncio.get_running_loop().create_task(reader.close())

    def _step_down(self) -> None:
        """Stop writing the index, so that another process can."""
        with contextlib.suppress(RuntimeError):  # there is no loop any more
            self._stop_reading()
        if self._index is not None:
            with delaying_forks():
                self._index.close()
            self._index = None
        self._claim.release()

    async def _explained(self, work: Coroutine[Any, Any, Any]) -> Any:
        """Wait for `work`, and explain the error if the server refuses it."""
        try:
            return await work
        except (exceptions.ChannelClosedByBroker, exceptions.ConnectionClosedByBroker) as error:
            is_final = errors.code_of(error) in _FINAL and not errors.is_down(error)
            if not is_final and not errors.has_no_streams(error):
                raise
            raise refusal(self._link.location, self._name, error) from error


class _Changed(Exception):
    """The stream is not the one that was read."""


def _is_damage(error: sqlite3.Error) -> bool:
    code = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_CORRUPT)  # no code: the file was removed
    is_of_older_version = str(error).startswith("no such table")
    return is_of_older_version or code & 0xFF in {sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB}


@contextlib.contextmanager
def _open_index(path: Path) -> Iterator[sqlite3.Connection]:
    if not path.exists():
        raise sqlite3.OperationalError(f"there is no {path}")
    with (
        delaying_forks(),
        contextlib.closing(sqlite3.connect(path, timeout=2.0, isolation_level=None)) as connection,
    ):
        connection.execute("PRAGMA query_only = 1")
        connection.execute("PRAGMA wal_autocheckpoint = 0")
        yield connection
