"""Stores jobs in the application's own transaction, with one statement that takes no lock but those of its ids.

The caller may hold the last connection of a pool. So dibs' own is used only to create a missing schema, or to compare
two databases whose addresses differ. New queues are not created here: see `dibs.brokers.sql.queue_list`.

Each login is checked once, by queries that cannot fail, so the statement aborts no transaction unless the role or the
schema has changed since then.
"""

import json
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress

from dibs.brokers.postgres import enqueueing, rights
from dibs.brokers.postgres.caller.address import leads_to
from dibs.brokers.postgres.caller.connection import CallerConnection, adopt
from dibs.brokers.postgres.database import Database
from dibs.brokers.postgres.editing import swap
from dibs.brokers.postgres.versions import ADMITTED, SCHEMA_VERSION
from dibs.brokers.sql.engine import Session
from dibs.brokers.sql.rows import NewJobs
from dibs.errors import AccessRefused, JobExists, StoreGone, UsageError
from dibs.text.commands import command

_INSTALLATION = f"SELECT dibs_installation() WHERE {ADMITTED}"
# It reads the catalogs as tables. The session would cache a failed lookup by name, and miss a schema created next.
_HAS_FUNCTION = f"""
SELECT max(proname::text) FROM pg_proc WHERE proname = '{enqueueing.FUNCTION}'
AND current_setting('server_encoding') = 'UTF8'
AND pronamespace = (SELECT oid FROM pg_namespace WHERE nspname::text = $1)
"""  # noqa: S608 -- of constants
_LACKING = swap(rights.LACKING, "?", "$1")
#: After `SET ROLE`, it differs from the login. Every statement has a parameter.
_ROLE = "SELECT current_user::text || $1"
#: Puts the server's time before a text.
_TIMED = "SELECT floor(date_part('epoch', clock_timestamp()) * 1000)::bigint::text || ' ' || coalesce(({}), '')"
#: The schema's id, or nothing if this version may not use it. An older snapshot sees no row of a new schema.
_IDENTITY = f"""
SELECT dibs_installation() WHERE NOT EXISTS (
    SELECT FROM dibs_meta AS meta
    WHERE version < {SCHEMA_VERSION} OR CAST(to_jsonb(meta) ->> 'oldest' AS integer) > {SCHEMA_VERSION}) AND $1 = ''
"""  # noqa: S608 -- of constants
_ENQUEUE = f"""
SELECT CASE WHEN {ADMITTED} AND current_setting('transaction_read_only') = 'off' THEN {enqueueing.FUNCTION}($1) END
"""


class CallerTransactions:
    """Thread-safe. It keeps no connection.

    Args:
        database: the broker's.
        session: lends dibs' own connection to it.
    """

    def __init__(self, database: Database, session: Callable[[], AbstractContextManager[Session]]) -> None:
        self._database = database
        self._session = session
        self._identity = _TIMED.format(database.qualify(_IDENTITY))
        self._enqueue = _TIMED.format(database.qualify(_ENQUEUE))
        #: The logins that have passed the check, each with the id of its schema.
        self._logins: dict[tuple[object, ...], str] = {}

    def store(self, connection: object, jobs: NewJobs) -> None:
        caller = adopt(connection)
        if not jobs.messages:
            return
        if caller.inlines_parameters and any(message.is_private for message in jobs.messages):
            raise UsageError(
                "The connection writes parameters into its statements, as psycopg2 does, so the server would show "
                "and log the arguments of a private job. Nothing was stored. Use psycopg 3 or asyncpg, or enqueue "
                "private jobs after the commit."
            )
        key = caller.key
        try:
            if installation := self._logins.get(key):
                with suppress(UsageError):  # the schema may have been created again, as between tests
                    self._store(caller, jobs, installation)
                    return
            installation = self._logins[key] = self._check(caller)
            self._store(caller, jobs, installation)
        except JobExists:
            raise
        except Exception:
            self._logins.pop(key, None)
            raise

    def _store(self, caller: CallerConnection, jobs: NewJobs, installation: str) -> None:
        database = self._database
        if database.clock.is_stale:  # the known difference of the clocks would give the jobs wrong times
            self._fetch_timed(caller, self._identity, "")
        text = enqueueing.encode(
            jobs, skew=database.clock.skew, installation=installation, notify=database.may_notify
        )
        if not (answer := self._fetch_timed(caller, self._enqueue, text)):
            raise UsageError("The connection's transaction is read-only, or on a standby. Nothing was stored.")
        enqueueing.check(answer, jobs, database.location)

    def _fetch_timed(self, caller: CallerConnection, statement: str, text: str) -> str:
        """Run a statement of the form `_TIMED`, and learn the server's time from it."""
        asked = time.time()
        answer: str = caller.fetch(statement, text)
        now, _, value = answer.partition(" ")
        self._database.clock.observe(int(now), asked=asked, answered=time.time())
        return value

    def _check(self, caller: CallerConnection) -> str:
        """Return the id of the broker's schema. Raise unless the connection leads to it, and may store jobs there."""
        database = self._database
        if caller.fetch(_HAS_FUNCTION, database.schema) is None:
            self._identify()
        if (answer := caller.fetch(_LACKING, database.schema)) is None:
            raise self._elsewhere(caller)
        if lacking := json.loads(answer):
            more = f" and {len(lacking) - 1} more privileges" if len(lacking) > 1 else ""
            role = caller.fetch(_ROLE, "")
            raise AccessRefused(
                f"The connection's role lacks {lacking[0]}{more} in the database {caller.login['dbname']!r}. Nothing "
                f"was stored. An administrator can grant them with the SQL from: {command('schema', role=role)}"
            )
        found = self._fetch_timed(caller, self._identity, "")
        is_known = found and leads_to(caller, database, found)
        if not is_known and found != self._identify():
            raise self._elsewhere(caller)
        return found

    def _identify(self) -> str:
        """Return the schema's id from dibs' own connection, which creates the schema and checks its version."""
        try:
            return self._read_installation()
        except StoreGone:  # the next connection creates it
            return self._read_installation()

    def _read_installation(self) -> str:
        with self._session() as session, session.read():
            installation: str = session.connection.execute(_INSTALLATION).fetchone()[0]
        return installation

    def _elsewhere(self, caller: CallerConnection) -> UsageError:
        login = caller.login
        return UsageError(
            f"The connection is to another database ({login['dbname']!r} on {login['host']}) than the app's jobs, "
            f"which are in {self._database.location}. Use a connection to the same database, or enqueue without one."
        )
