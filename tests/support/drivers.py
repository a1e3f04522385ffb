"""An application's connection to PostgreSQL with each supported driver, behind one synchronous face."""

import asyncio
import inspect
from contextlib import ExitStack, contextmanager

DRIVERS = [
    "psycopg",
    "psycopg2",
    "async psycopg",
    "async asyncpg",
    "Session psycopg",
    "Connection psycopg2",
    "async Session asyncpg",
    "async Connection psycopg",
]


class Caller:
    """`connection` is what the application passes to dibs. Rows are dicts, where the driver has that option."""

    def __init__(self, driver, url, stack, *, is_autocommit):
        self.is_async = driver.startswith("async ")
        self._runner = stack.enter_context(asyncio.Runner())
        self._kind = driver.removeprefix("async ")
        self._is_autocommit = is_autocommit
        self.connection = self._run(self._connect(url, stack))
        stack.callback(lambda: self._run(self.connection.close()))

    def _connect(self, url, stack):
        if self._kind == "asyncpg":
            import asyncpg

            return asyncpg.connect(url)
        if self._kind == "psycopg2":
            import psycopg2.extras

            connection = psycopg2.connect(url, cursor_factory=psycopg2.extras.RealDictCursor)
            connection.autocommit = self._is_autocommit
            return connection
        if self._kind == "psycopg":
            import psycopg

            kind = psycopg.AsyncConnection if self.is_async else psycopg.Connection
            cursor = psycopg.AsyncRawCursor if self.is_async else psycopg.RawCursor
            options = {"row_factory": psycopg.rows.dict_row, "cursor_factory": cursor}
            return kind.connect(url, autocommit=self._is_autocommit, **options)
        from sqlalchemy import create_engine
        from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
        from sqlalchemy.orm import Session

        kind, driver = self._kind.split()
        options = {"isolation_level": "AUTOCOMMIT"} if self._is_autocommit else {}
        engine = (create_async_engine if self.is_async else create_engine)(
            url.replace("://", f"+{driver}://"), **options
        )
        stack.callback(lambda: self._run(engine.dispose()))
        return engine.connect() if kind == "Connection" else (AsyncSession if self.is_async else Session)(engine)

    def enqueue(self, app, *calls):
        self._begin()
        return self._run((app.aenqueue_in if self.is_async else app.enqueue_in)(self.connection, calls))

    def execute(self, statement):
        self._begin()
        if " " in self._kind:
            from sqlalchemy import text

            self._run(self.connection.execute(text(statement)))
        elif self._kind == "psycopg2":
            self.connection.cursor().execute(statement)
        else:
            self._run(self.connection.execute(statement))

    def commit(self):
        self._run(self.connection.execute("COMMIT") if self._kind == "asyncpg" else self.connection.commit())

    def rollback(self):
        self._run(self.connection.execute("ROLLBACK") if self._kind == "asyncpg" else self.connection.rollback())

    def _begin(self):
        """The other drivers begin by themselves."""
        if self._kind == "asyncpg" and not self._is_autocommit and not self.connection.is_in_transaction():
            self._run(self.connection.execute("BEGIN"))

    def _run(self, result):
        async def wait():
            return await result

        return self._runner.run(wait()) if inspect.isawaitable(result) else result


@contextmanager
def connect(driver, url, *, is_autocommit=False):
    with ExitStack() as stack:
        yield Caller(driver, url, stack, is_autocommit=is_autocommit)
