"""Stores jobs in the application's own transaction, with one statement that takes no lock but those of its ids.

Other transactions would have to wait for a new schema or queue, so these are committed beforehand on dibs'
own connection. Each login is checked once, by queries that cannot fail, so the statement aborts no transaction
unless the role or the schema has changed since then.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import AbstractContextManager

from dibs.brokers.postgres import enqueueing, rights
from dibs.brokers.postgres.caller_connection import CallerConnection, adopt
from dibs.brokers.postgres.database import Database
from dibs.brokers.sql import counts
from dibs.brokers.sql.engine import Session
from dibs.brokers.sql.rows import NewJobs
from dibs.brokers.sql.transitions import transaction
from dibs.errors import AccessRefused, JobExists, StoreGone, UsageError
from dibs.text.commands import command

_IDENTITY = "SELECT dibs_installation_1(), current_database()::text"
#: A copy of a database has the same installation id.
_IS_NAMED = "SELECT current_database()::text = $1"
_LACKING = rights.LACKING.replace("?", "$1")
#: After `SET ROLE`, it differs from the login. Every statement has a parameter.
_ROLE = "SELECT current_user::text || $1"
_ENQUEUE = f"{enqueueing.ENQUEUE.replace('?', '$1')} WHERE current_setting('transaction_read_only') = 'off'"


class CallerTransactions:
    """Thread-safe. It keeps no connection.

    Args:
        database: the broker's.
        session: lends dibs' own connection to it.
    """

    def __init__(self, database: Database, session: Callable[[], AbstractContextManager[Session]]) -> None:
        self._database = database
        self._session = session
        self._enqueue = f"SELECT ({database.qualify(_ENQUEUE)})"
        self._installation = self._name = ""
        #: The queues that exist, and the logins that have passed the check.
        self._queues: set[str] = set()
        self._logins: set[tuple[object, ...]] = set()

    def store(self, connection: object, jobs: NewJobs) -> None:
        """See `Engine.send_in`."""
        caller = adopt(connection)
        if not jobs.messages:
            return
        was_prepared = jobs.queues <= self._queues
        try:
            self._store(caller, jobs)
        except JobExists:
            raise
        except Exception as error:
            self._queues, self._logins = set(), set()  # the database may have been created again, as between tests
            if not (was_prepared and isinstance(error, UsageError)):
                raise
            self._store(caller, jobs)

    def _store(self, caller: CallerConnection, jobs: NewJobs) -> None:
        database = self._database
        if not jobs.queues <= self._queues:
            self._prepare(jobs.queues)
        self._check(caller)
        text = enqueueing.encode(
            jobs, skew=database.clock.skew, installation=self._installation, notify=database.may_notify
        )
        if (answer := caller.fetch(self._enqueue, text)) is None:
            raise UsageError("The connection's transaction is read-only, or on a standby. Nothing was stored.")
        enqueueing.check(answer, jobs, database.location)

    def _prepare(self, queues: set[str]) -> None:
        """Create the schema and the queues."""
        try:
            self._add_queues(queues)
        except StoreGone:  # the next connection creates it
            self._add_queues(queues)

    def _add_queues(self, queues: set[str]) -> None:
        with self._session() as session:
            with session.read():
                names = session.connection.execute(counts.NAMES)
                self._installation, self._name = session.connection.execute(_IDENTITY).fetchone()
                known = {name for name, _ in names}
            if missing := queues - known:
                with transaction(session) as changing:
                    changing.add_queues(sorted(missing))
        self._queues |= known | queues

    def _check(self, caller: CallerConnection) -> None:
        login, database = caller.login, self._database
        key = login["host"], login["port"], login["dbname"], login["user"]
        if key in self._logins:
            return
        if not caller.fetch(_IS_NAMED, self._name) or (answer := caller.fetch(_LACKING, database.schema)) is None:
            raise UsageError(
                f"The connection is to the database {login['dbname']!r} on {login['host']}, but the app's jobs are "
                f"in {database.location}. Use a connection to the same database, or enqueue without one."
            )
        if lacking := json.loads(answer):
            more = f" and {len(lacking) - 1} more rights" if len(lacking) > 1 else ""
            role = caller.fetch(_ROLE, "")
            raise AccessRefused(
                f"The connection's role lacks {lacking[0]}{more}. Nothing was stored. An administrator can grant "
                f"them with the SQL from: {command('schema', role=role)}"
            )
        self._logins.add(key)
