"""The application's own connection, behind one interface for every driver.

It knows psycopg 3, psycopg2, asyncpg, SQLAlchemy and Django by their attributes, and imports only the first. The
errors of a connection leave unchanged, because the application's retry loops and pools act on them.
"""

from collections.abc import Callable, Mapping
from contextlib import closing
from functools import partial
from typing import Any, NamedTuple

import psycopg
from psycopg.conninfo import conninfo_to_dict
from psycopg.rows import tuple_row

from dibs.errors import UsageError
from dibs.model.passwords import Hidden, hide_secrets
from dibs.process.lending import Lent

#: The supported drivers, by their names in SQLAlchemy.
_DRIVERS = {"psycopg", "psycopg2", "asyncpg"}


class CallerConnection(NamedTuple):
    """A connection whose next statement is part of a transaction."""

    #: The connection of psycopg, psycopg2 or asyncpg.
    driver: Any
    #: Runs a statement whose last `$1` stands for a text, and returns its one value.
    fetch: Callable[[str, str], Any]
    #: The driver writes that text into the statement, where the server shows and logs it.
    inlines_parameters: bool = False
    #: Its entry in `DATABASES`, if it is Django's.
    django_alias: str = ""

    @property
    def key(self) -> tuple[object, ...]:
        """Equal for the connections of one role to one database."""
        login = self.login
        return login["host"], login["port"], login["dbname"], login["user"]

    @property
    def service(self) -> str | None:
        """The entry of libpq's service file with which it connected."""
        dsn = self.driver.info.dsn if _is_psycopg(self.driver) else getattr(self.driver, "dsn", "")
        service = conninfo_to_dict(dsn).get("service")
        return None if service is None else str(service)

    @property
    def login(self) -> dict[str, Any]:
        """The host, port, dbname, user and password with which it connected."""
        if hasattr(self.driver, "info"):
            names = ("host", "port", "dbname", "user", "password")
            return hide_secrets({name: getattr(self.driver.info, name) for name in names})
        address, given = self.driver._addr, self.driver._params  # noqa: SLF001 -- asyncpg has no public way
        host, port = address.rsplit("/.s.PGSQL.", 1) if isinstance(address, str) else address
        password = given.password and Hidden(given.password)
        return {"host": host, "port": port, "dbname": given.database, "user": given.user, "password": password}


def adopt(given: object) -> CallerConnection:
    """Return the connection that `enqueue_in` got, or that `aenqueue_in` lent.

    Raises:
        UsageError: it is of an unknown kind, or is in autocommit mode without a transaction.
    """
    return _adopt_async(given) if isinstance(given, Lent) else _adopt_sync(given)


def _adopt_sync(given: Any) -> CallerConnection:
    if _is_async(given):
        raise UsageError(f"{_name(given)} is asynchronous. Write: await app.aenqueue_in(connection, ...)")
    if hasattr(given, "get_bind"):
        given = given.connection()
    if hasattr(given, "exec_driver_sql"):
        driver = _join_sqlalchemy(given)
        return CallerConnection(driver, partial(_fetch_sqlalchemy, given), _has_client_cursors(driver))
    if getattr(given, "vendor", None) == "postgresql":
        given.ensure_connection()
        inner = _adopt_sync(given.connection)
        return inner._replace(fetch=given.wrap_database_errors(inner.fetch), django_alias=given.alias)
    if not hasattr(given, "cursor") or not hasattr(getattr(given, "info", None), "transaction_status"):
        raise UsageError(
            "enqueue_in needs a connection of psycopg or psycopg2, or a SQLAlchemy session or connection to "
            f"PostgreSQL. It got {_name(given)}."
        )
    _require_transaction(given, is_autocommit=given.autocommit)
    if _is_psycopg(given):
        return CallerConnection(given, partial(_fetch_psycopg, given))
    return CallerConnection(given, partial(_fetch_psycopg2, given), inlines_parameters=True)


def _adopt_async(lent: Lent) -> CallerConnection:
    given = lent.value
    if not _is_async(given):
        raise UsageError(
            "aenqueue_in needs an asynchronous connection of psycopg or asyncpg, or SQLAlchemy's AsyncSession or "
            f"AsyncConnection. It got {_name(given)}. For a synchronous one, call enqueue_in."
        )
    if hasattr(given, "get_bind"):
        given = lent.wait(given.connection)
    inlines_parameters = False
    if hasattr(given, "exec_driver_sql"):
        driver = lent.wait(partial(given.run_sync, _join_sqlalchemy))
        inlines_parameters = _has_client_cursors(driver)
        fetch = partial(given.run_sync, _fetch_sqlalchemy)
    elif isinstance(given, psycopg.AsyncConnection):
        _require_transaction(given, is_autocommit=given.autocommit)
        driver, fetch = given, partial(_fetch_async_psycopg, given)
    else:
        _require_transaction(given, is_autocommit=True)
        driver, fetch = given, given.fetchval
    return CallerConnection(
        driver, lambda statement, text: lent.wait(partial(fetch, statement, text)), inlines_parameters
    )


def _is_async(given: object) -> bool:
    is_sqlalchemy = hasattr(given, "stream") and (hasattr(given, "get_bind") or hasattr(given, "exec_driver_sql"))
    return is_sqlalchemy or isinstance(given, psycopg.AsyncConnection) or hasattr(given, "is_in_transaction")


def _is_psycopg(driver: object) -> bool:
    return isinstance(driver, psycopg.BaseConnection)


def _has_client_cursors(driver: Any) -> bool:
    """Tell whether the connection's own cursors write parameters into their statements. psycopg2's always do."""
    if _is_psycopg(driver):
        return hasattr(driver.cursor_factory, "mogrify")
    return not hasattr(driver, "is_in_transaction")


def _join_sqlalchemy(connection: Any) -> Any:
    """Begin SQLAlchemy's transaction if necessary, and return the driver's connection."""
    dialect = connection.dialect
    if dialect.driver not in _DRIVERS:
        raise UsageError(
            f"The connection uses {dialect.name}+{dialect.driver}, but the app's jobs are in PostgreSQL. Connect to "
            "the same database with psycopg, psycopg2 or asyncpg, or enqueue without the connection."
        )
    if not connection.in_transaction():
        connection.begin()  # its listeners may execute BEGIN
    pooled = connection.connection
    _require_transaction(pooled.driver_connection, is_autocommit=pooled.dbapi_connection.autocommit)
    return pooled.driver_connection


def _require_transaction(driver: Any, *, is_autocommit: bool) -> None:
    if is_autocommit and not _is_in_transaction(driver):
        raise UsageError(
            "The connection is in autocommit mode and has no open transaction for the jobs to join. Begin one first, "
            "or enqueue without the connection."
        )


def _is_in_transaction(driver: Any) -> bool:
    if hasattr(driver, "is_in_transaction"):
        return bool(driver.is_in_transaction())
    return bool(driver.info.transaction_status != psycopg.pq.TransactionStatus.IDLE)


def _fetch_sqlalchemy(connection: Any, statement: str, text: str) -> Any:
    if connection.dialect.paramstyle != "numeric_dollar":
        statement = _to_format(statement)
    return connection.exec_driver_sql(statement, (Hidden(text),)).scalar_one()  # its errors show parameters


def _fetch_psycopg(connection: Any, statement: str, text: str) -> Any:
    # The connection's own cursors may have other placeholders and rows. Its pooler may not keep prepared statements.
    with psycopg.Cursor(connection, row_factory=tuple_row) as cursor:
        cursor.execute(_to_format(statement), (text,), prepare=False)
        return _decode(cursor.fetchall()[0][0])


def _fetch_psycopg2(connection: Any, statement: str, text: str) -> Any:
    with closing(connection.cursor()) as cursor:
        cursor.execute(_to_format(statement), (text,))
        row: Any = cursor.fetchone()
    return next(iter(row.values() if isinstance(row, Mapping) else row))


async def _fetch_async_psycopg(connection: psycopg.AsyncConnection[Any], statement: str, text: str) -> Any:
    async with psycopg.AsyncCursor(connection, row_factory=tuple_row) as cursor:
        await cursor.execute(_to_format(statement), (text,), prepare=False)
        return _decode((await cursor.fetchall())[0][0])


def _decode(value: Any) -> Any:
    """psycopg returns a text as bytes if the connection's encoding is SQL_ASCII."""
    return value.decode(errors="replace") if isinstance(value, bytes) else value


def _to_format(statement: str) -> Any:
    """Return a statement for the drivers whose placeholder is `%s`. A schema's name may contain '%' and '$1'."""
    before, _, after = statement.replace("%", "%%").rpartition("$1")
    return f"{before}%s{after}"


def _name(given: object) -> str:
    return f"{type(given).__module__}.{type(given).__name__}"
