"""The SQLite broker: the queues of one database file. `dibs.brokers.contract.Broker` states the contract."""

from __future__ import annotations

import os
import sqlite3
import threading
from collections.abc import Collection, Generator, Sequence
from functools import partial
from itertools import islice
from pathlib import Path

from dibs.brokers.contract import CancelAnswer, Capabilities, Merged, PurgeState, Queue, QueueInfo
from dibs.brokers.sqlite import caller_transaction, cancels, counts, diagnostics, rows
from dibs.brokers.sqlite.consumer import SqliteConsumer
from dibs.brokers.sqlite.dead import BATCH, DeadLetters
from dibs.brokers.sqlite.deadlocks import TIMEOUT, blocks_wal, is_held, refuse_deadlock
from dibs.brokers.sqlite.engine import SqliteEngine
from dibs.brokers.sqlite.gate import merges
from dibs.brokers.sqlite.gate.report import SqliteGate
from dibs.brokers.sqlite.group_commit import ADD_QUEUE, PendingWrite
from dibs.brokers.sqlite.ledger import SqliteLedger
from dibs.brokers.sqlite.liveness import CLAIM_BITS
from dibs.brokers.sqlite.moving import SqliteSink, SqliteSource
from dibs.brokers.sqlite.notifier import CANCELS, SLOTS, fifo_path, poke
from dibs.brokers.sqlite.ownership import CLAIM, Ownership
from dibs.brokers.sqlite.schedules import SqliteSchedules
from dibs.brokers.sqlite.space import Space, deleting
from dibs.brokers.sqlite.store import Store, check_path
from dibs.brokers.tables import queries
from dibs.brokers.tables.schema import SCHEMA_VERSION, write_version
from dibs.errors import MessageTooLarge, UnknownQueue
from dibs.model.facts import Facts
from dibs.model.message import Message
from dibs.model.selection import EVERY, Selection
from dibs.model.url import Address
from dibs.outcome import Cause, DeadLetter
from dibs.text.commands import command
from dibs.text.spelling import nearest

#: SQLite refuses rows over a billion bytes by default; this leaves room for headers and an error text.
_BODY_BYTES = 512 * 1024 * 1024

_CAPABILITIES = Capabilities(
    server=f"SQLite {sqlite3.sqlite_version}",
    is_durable=True,
    is_shared=True,
    priorities=10,
    delay_step=0.001,
    has_atomic_settle=True,
    pushes_deliveries=False,
    refuses_duplicates=True,
    counts_deaths=True,
    counts_held=True,
    lists_queues=True,
    has_ledger=True,
    is_ledger_exact=True,
    body_bytes=_BODY_BYTES,
)
#: Seconds that a health check waits for other writers at most.
_CHECK_TIMEOUT = 3.0
# Served by the primary key.
_KNOWS = "SELECT 1 FROM dibs_queues WHERE name = ?"
_PAUSE = "INSERT INTO dibs_queues (name, paused) VALUES (?, 1) ON CONFLICT (name) DO UPDATE SET paused = 1"
_RESUME = "UPDATE dibs_queues SET paused = 0 WHERE name = ? AND paused = 1"


class SqliteBroker:
    """The queues of one file. Shared by threads; a forked child opens its own. Job ids are unique per file."""

    def __init__(
        self,
        address: Address,
        *,
        namespace: str,
        handover_timeout: float,
        may_create: bool,
        own_queues: Collection[str] | None = None,
    ) -> None:
        """Remember what to open; nothing is opened before its first use.

        Args:
            address: an absolute path, with `unsafe_fs=1` (open it on any file system) and `share=1` (make dibs'
                tables in a database that has others).
            namespace: put before every queue's name, with a dot.
            handover_timeout: seconds that a write waits for others at the most.
            may_create: make the file where there is none.
            own_queues: see `Ownership`.
        """
        self._path = Path(address.path or "")
        self._prefix = f"{namespace}." if namespace else ""
        self._timeout = handover_timeout
        self._may_create = may_create
        self._may_share = address.options.get("share") == "1"
        self._is_unsafe = address.options.get("unsafe_fs") == "1"
        self._opened: SqliteEngine | None = None
        self._is_path_checked = False
        #: For the jobs that are stored without the store.
        self._space = Space(Path(os.path.realpath(self._path)))
        #: Per process, as a fork may happen while another thread holds it.
        self._opening: dict[int, threading.RLock] = {}
        self._ownership = Ownership(self._prefix, own_queues)
        self._ledger = SqliteLedger(self._open, self._ownership)

    @property
    def capabilities(self) -> Capabilities:
        """What this broker can do."""
        return _CAPABILITIES

    @property
    def location(self) -> str:
        """The absolute path of the file."""
        return str(self._path)

    def declare(self, queues: Sequence[Queue]) -> None:
        """Make these queues, where they don't exist."""
        names = [queue.name for queue in queues]
        self._ownership.add(names)
        if self._is_interrupted():
            self._send_aside(PendingWrite((), {self._prefix + name for name in names}, 0))
            return
        opened = self._open()
        if opened.store.lending.acquire(timeout=TIMEOUT):
            opened.store.lending.release()
        else:  # the thread that has the connection may be waiting for this one
            refuse_deadlock(opened.store.path)
        with opened.connection() as connection:
            with opened.store.read():
                known = {name for name, _ in connection.execute(counts.NAMES)}
                claims = self._ownership.missing_claims(connection, names)
            missing = [(stored,) for queue in queues if (stored := self._prefix + queue.name) not in known]
            if missing or claims:
                refuse_deadlock(opened.store.path)
                with opened.store.write(connection):
                    connection.executemany(ADD_QUEUE, missing)
                    connection.executemany(CLAIM, claims)

    def send(self, messages: Sequence[Message]) -> Merged:
        """Hand messages over, all or none: they are on disk when this returns. See `Broker.send`."""
        if not messages:
            return None
        handover = self._to_handover(messages)
        if self._is_interrupted():
            self._send_aside(handover)
        else:
            self._open().commits.send(handover)
        return handover.merged or None

    def send_in(self, connection: object, messages: Sequence[Message]) -> Merged:
        """Store messages in the caller's own transaction on the same file: they are jobs once he commits.

        Where no transaction is open one is begun, as the `sqlite3` module itself does before an INSERT. Idle
        workers notice the jobs within a second of the commit. Automatic checkpoints are switched off on the
        connection, see `open_connection`; workers make them. See `foreign.unwrap` for the kinds of connections.

        Raises:
            UsageError: the connection is to another file, or commits by itself and is in no transaction.
            StoreUnusable: the file may not be shared, or has the tables of another version.
            JobExists: an id is taken; nothing was stored, and the transaction stands as it was.
        """
        handover, unwrapped = self._to_handover(messages), caller_transaction.unwrap(connection)
        with caller_transaction.default_text(unwrapped):
            if not unwrapped.in_transaction and (self._opened is not None or not blocks_wal(unwrapped, self._path)):
                self._open()  # switches to WAL and migrates, which would wait for the caller's own lock
            elif not self._is_path_checked:
                self._check_path()
            self._space.admit_aside(handover.size)
            caller_transaction.store_in(unwrapped, handover, self._path, may_share=self._may_share)
        return handover.merged or None

    def consume(self, queues: Sequence[str], *, limit: int) -> SqliteConsumer:
        """Begin to receive from these queues."""
        del limit  # nothing is taken before it is asked for
        opened = self._open()
        consumer = SqliteConsumer(opened.store, opened.board, opened.waiters, queues, prefix=self._prefix)
        opened.consumers = [known for known in opened.consumers if known.is_open] + [consumer]
        return consumer

    def queues(self, names: Collection[str] = ()) -> list[QueueInfo]:
        """Return the app's queues and the existing ones among `names`, by name."""
        opened = self._open()
        with opened.connection() as connection, opened.store.read():
            opened.store.check(connection)  # who only looks on would go on with a file that was removed
            hidden = self._ownership.foreign_queues(connection, names)
            found = counts.queues(opened.store, connection, prefix=self._prefix)
        return [info for info in found if self._prefix + info.name not in hidden]

    def dead(
        self, queue: str, selection: Selection = EVERY, *, limit: int, after: str | None = None
    ) -> list[DeadLetter]:
        """Return one page of dead letters."""
        return list(islice(self.each_dead(queue, selection, after=after), limit))

    def each_dead(
        self, queue: str, selection: Selection = EVERY, *, after: str | None = None
    ) -> Generator[DeadLetter]:
        """Yield dead letters of `queue`, oldest first."""
        yield from self._dead_letters(queue).each(selection, after=after)

    def dead_causes(self, queue: str, selection: Selection = EVERY) -> Generator[Cause]:
        """Yield the cause of each dead letter. See `Broker.dead_causes`."""
        yield from self._dead_letters(queue).causes(selection)

    def replay(self, queue: str, selection: Selection = EVERY) -> int:
        """Put dead letters back into `queue`: same id, attempt 1."""
        count = self._dead_letters(queue).replay(selection)
        if count:
            self._open().board.wake([self._prefix + queue], count)
        return count

    def drop(self, queue: str, selection: Selection) -> int:
        """Delete dead letters for good."""
        count = self._dead_letters(queue).drop(selection)
        if count:
            self._open().erase_log()
        return count

    def purge(self, queue: str, *, state: PurgeState) -> int:
        """Delete all messages of `queue` in that state."""
        opened = self._open()
        with opened.connection() as connection:
            stored = self._check(connection, queue)
            count = counts.purge(opened.store, connection, opened.waiters, stored, state)
        if count:
            opened.erase_log()
        return count

    def pause(self, queue: str) -> None:
        """Have no worker take a job of this queue any more, until `resume`. See `Broker.pause`."""
        opened = self._open()
        with opened.connection() as connection, opened.store.write(connection):
            connection.execute(_PAUSE, (self._prefix + queue,))

    def resume(self, queue: str) -> None:
        """End a pause. See `Broker.resume`."""
        opened = self._open()
        with opened.connection() as connection, opened.store.write(connection):
            connection.execute(_RESUME, (self._prefix + queue,))
        opened.board.wake([self._prefix + queue], SLOTS)

    def cancel(self, ids: Collection[str]) -> dict[str, CancelAnswer]:
        """Cancel jobs: those that wait at once; those that run are ended by their worker. See `Broker.cancel`."""
        opened = self._open()
        answers: dict[str, CancelAnswer] = dict.fromkeys(ids, "unknown")
        left = list(answers)

        def request(connection: sqlite3.Connection, most: int) -> tuple[cancels.Requested, int]:
            with opened.store.write(connection, size=most * 512):
                jobs = self._ownership.own_jobs(connection, merges.resolve(connection, left[:most]))
                return cancels.request(connection, jobs, prefix=self._prefix), most

        most = BATCH
        while left:
            with opened.connection() as connection:
                requested, most = deleting(connection, partial(request, connection), min(2 * most, BATCH, len(left)))
            del left[:most]
            opened.waiters.wake(requested.cancelled)
            for worker in {receipt >> CLAIM_BITS for receipt in requested.receipts}:
                poke(fifo_path(opened.store.directory, worker), CANCELS)
            answers |= requested.answers
            if requested.has_private:
                opened.erase_log()
        return answers

    @property
    def ledger(self) -> SqliteLedger:
        """The record of jobs: it stands in the same file."""
        return self._ledger

    @property
    def gate(self) -> SqliteGate:
        """The unique and limited jobs."""
        return SqliteGate(self._open, self._ownership)

    @property
    def schedules(self) -> SqliteSchedules:
        """The stored schedules."""
        return SqliteSchedules(self._open, prefix=self._prefix)

    def examine(self, queues: Sequence[Queue] = (), *, is_deep: bool = False) -> Facts:
        """Look at the file and at what is around it. It can list its queues, so `queues` are not looked for."""
        del queues
        path = Path(os.path.realpath(self._path))
        store = diagnostics.look(path, is_allowed=self._is_unsafe, is_deep=is_deep)
        is_usable = store.trouble is None and store.schema == SCHEMA_VERSION and store.has_run_directory
        is_usable = is_usable and (self._is_unsafe or not store.is_network)
        return Facts(
            location=self.location,
            server=_CAPABILITIES.server,
            store=store,
            has_queues=is_usable,
            has_jobs=is_usable,
            has_workers=is_usable,
        )

    def check_storage(self) -> None:
        """Raise if the disk is nearly full, or if a page cannot be written and synced. See `Broker.check_storage`."""
        opened = self._opened  # not opened again if it was replaced: that would close another thread's consumer
        if opened is None or opened.store.pid != os.getpid():
            opened = self._open()
        store = opened.store
        with opened.connection() as connection, store.read():
            if (room := store.space.measure(connection)) is not None:
                store.space.admit(room.without_wal(), room.reserve // 8)  # so it also fails while only small jobs fit
            store.limit_waiting(connection, _CHECK_TIMEOUT)
            try:
                with store.write(connection):
                    write_version(connection)
            finally:
                store.limit_waiting(connection, self._timeout)

    def source(self) -> SqliteSource:
        """Return it as the source of a move."""
        return SqliteSource(self._open, self.queues, prefix=self._prefix)

    def sink(self) -> SqliteSink:
        """Return it as the target of a move."""
        return SqliteSink(self._open, self._path, prefix=self._prefix)

    def close(self) -> None:
        """Let go of the file and of all consumers. The next call opens it again. Safe to call twice."""
        opened, self._opened = self._opened, None
        if opened is not None:
            opened.close()

    def _is_interrupted(self) -> bool:
        """Tell whether this call comes from a signal handler or finalizer that interrupted another call."""
        opened = self._opened
        return any(map(is_held, list(self._opening.values()))) if opened is None else opened.is_held()

    def _send_aside(self, handover: PendingWrite) -> None:
        """Store jobs without the locks of the interrupted call. Idle workers notice them within a second."""
        self._space.admit_aside(handover.size)
        caller_transaction.store_aside(handover, self._check_path(), timeout=self._timeout, may_share=self._may_share)

    def _check_path(self) -> Path:
        path = Path(os.path.realpath(self._path))
        check_path(path, may_create=self._may_create, is_checked=not (self._is_unsafe or self._is_path_checked))
        self._is_path_checked = True
        return path

    def _open(self) -> SqliteEngine:
        """Return what this process has opened, opening it first where need be."""
        opened = self._opened
        if opened is not None and opened.is_usable():
            return opened
        with self._opening.setdefault(os.getpid(), threading.RLock()):
            opened = self._opened
            if opened is None or not opened.is_usable():
                self.close()
                store = Store(
                    self._path,
                    timeout=self._timeout,
                    may_create=self._may_create,
                    may_share=self._may_share,
                    is_checked=not self._is_unsafe,
                )
                opened = self._opened = SqliteEngine(store, timeout=self._timeout)
            return opened

    def _dead_letters(self, queue: str) -> DeadLetters:
        opened = self._open()
        with opened.connection() as connection:
            stored = self._check(connection, queue)
        return DeadLetters(opened.store, opened.connection, stored, name=queue)

    def _check(self, connection: sqlite3.Connection, queue: str) -> str:
        """Return the queue's name as it is stored, or raise that there is none."""
        stored = self._prefix + queue
        with self._open().store.read():
            found = connection.execute(_KNOWS, (stored,)).fetchone()
            if found is None:
                hidden = self._ownership.foreign_queues(connection)
                names = queries.queues(connection, prefix=self._prefix, hidden=hidden)
                close = " or ".join(map(repr, nearest(queue, names)))
                advice = f"Did you mean {close}?" if close else f"List the queues with: {command('queues')}"
                raise UnknownQueue(f"There is no queue {queue!r} in {self._path}. {advice}")
        return stored

    def _to_handover(self, messages: Sequence[Message]) -> PendingWrite:
        size = sum([256 + len(message.body) for message in messages])
        if (new := rows.to_new(messages, self._prefix)) is not None:
            return PendingWrite(messages, {queue for (queue, *_), _ in new}, size, new=new)
        for message in messages:
            if len(message.body) > _BODY_BYTES:
                raise MessageTooLarge(
                    f"Message {message.id} has {len(message.body)} bytes; SQLite accepts at most {_BODY_BYTES}. "
                    "Nothing was stored. Store large data elsewhere and pass a reference."
                )
        queues = {self._prefix + message.queue for message in messages}
        return PendingWrite(
            messages, queues, size, others=[rows.to_row(message, self._prefix) for message in messages]
        )
