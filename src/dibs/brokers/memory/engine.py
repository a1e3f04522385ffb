"""The engine of `memory://`. It keeps every promise of `dibs.brokers.contract` except durability and sharing.

It uses no file and no thread, and reads only dibs' own clock, which a sandbox can replace.
"""

import functools
import logging
import sys
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager, suppress

from msgspec.structs import replace

from dibs.brokers.contract import Capabilities
from dibs.brokers.memory.database import MemoryDatabase
from dibs.brokers.memory.notifier import MemoryNotifier
from dibs.brokers.memory.session import MemoryConsumer, MemorySession
from dibs.brokers.sql.changes import Changes
from dibs.brokers.sql.engine import CAPABILITIES, Engine
from dibs.brokers.sql.rows import NewJobs
from dibs.brokers.sql.transitions import Transaction, transaction
from dibs.brokers.tables import pruning
from dibs.brokers.tables.connection import Connection
from dibs.errors import BadOption, DibsError, StoreUnusable
from dibs.ledger.job_info import Ending
from dibs.model.diagnostics import Diagnostics
from dibs.model.message import now_ms

_CAPABILITIES = replace(CAPABILITIES, server="memory", is_shared=False, body_bytes=512 * 1024 * 1024)


class MemoryEngine(Engine):
    """See `Engine`. The jobs live as long as this object.

    Args:
        database: default: a new one.
        on_commit: receives the changes of each transaction, under the database's lock.
    """

    location = "memory://"

    def __init__(
        self, database: MemoryDatabase | None = None, on_commit: Callable[[Changes], None] | None = None
    ) -> None:
        self.database = database or MemoryDatabase()
        self.notifier = MemoryNotifier(self.database, on_commit)
        self._session = MemorySession(self.database, self.notifier)

    @property
    def capabilities(self) -> Capabilities:
        return _CAPABILITIES

    @contextmanager
    def session(self, *, checks_deadlock: bool = False) -> Iterator[MemorySession]:  # noqa: ARG002
        """Lend the only connection. Jobs whose `keep` has passed are deleted first, as no worker may be running."""
        database = self.database
        with database.read():
            cutoff = now_ms() + 1
            if pruning.has_forgettable(database.connection, cutoff) and not database.is_interrupted():
                with database.write():
                    pruning.prune(database.connection, cutoff, sys.maxsize)
            try:
                yield self._session
            except DibsError:
                raise
            except BaseException:
                self.notifier.make_up()
                raise

    @contextmanager
    def snapshot(self) -> Iterator[Connection]:
        """See `Engine.snapshot`. The lock keeps writers out."""
        with self.session() as session:
            yield session.connection

    def send(self, jobs: NewJobs) -> None:
        """See `Engine.send`.

        A signal handler or finalizer may have interrupted a transaction, which is incomplete and may be rolled back.
        Then a rolled-back insert gives the answer, and the jobs are stored when the interrupted call ends.
        """
        with self.session():
            if self.database.is_interrupted():
                with suppress(StoreUnusable):  # SQLite allows no savepoint while it returns the rows of a change
                    self.check(jobs)
                self.database.defer(functools.partial(self._store_deferred, jobs))
            else:
                self._store(jobs)

    def check(self, jobs: NewJobs) -> None:
        """Raise as `send` would, and set `jobs.merged`, but store nothing."""
        with self.database.write(rolls_back=True):
            self._enqueue(Transaction(self._session.connection, self._session.jobs), jobs)

    def send_in(self, connection: object, jobs: NewJobs) -> None:  # noqa: ARG002
        """Raise `BadOption`: the caller has no connection to this database."""
        raise BadOption(f"enqueue_in needs an SQLite or PostgreSQL broker; this app's is {self.location}.")

    def consume(self, queues: Sequence[str], *, prefix: str) -> MemoryConsumer:
        return MemoryConsumer(self.database, self.notifier, queues, prefix=prefix)

    def watch(self, job_id: str, *, prefix: str) -> Future[Ending | None]:  # noqa: ARG002
        """See `Engine.watch`. Each app has its own database, so there is no prefix."""
        with self.session():
            return self.notifier.watch(job_id)

    def examine(self, *, is_deep: bool) -> Diagnostics:  # noqa: ARG002
        return Diagnostics(location=self.location, server=self.capabilities.server)

    def close(self) -> None:
        """Do nothing: the jobs and the consumers stay."""

    def is_interrupted(self) -> bool:
        return self.database.is_interrupted()

    def _store(self, jobs: NewJobs) -> None:
        with transaction(self._session) as changing:
            self._enqueue(changing, jobs)

    def _store_deferred(self, jobs: NewJobs) -> None:
        try:
            self._store(jobs)
        except DibsError as error:  # the interrupted call has taken an id, and is not the one to fail
            logging.getLogger("dibs.producer").error("jobs of a signal handler or finalizer were refused: %s", error)

    def _enqueue(self, changing: Transaction, jobs: NewJobs) -> None:
        changing.add_queues(jobs.queues)
        if error := changing.enqueue_or_refuse(jobs, self.location):
            raise error
