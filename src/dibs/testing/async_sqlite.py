"""Joins the transaction of an aiosqlite connection for a sandbox, which only observes it and writes no job to it."""

from typing import Any

from dibs.brokers.sqlite.caller_transaction import join_sqlalchemy, needs_begin


async def join_aiosqlite(given: Any) -> Any:
    """Return the aiosqlite connection behind an argument of `aenqueue_in`, in a transaction; None if it has none."""
    if hasattr(given, "stream") and hasattr(given, "get_bind"):
        given = await given.connection()
    if hasattr(given, "run_sync") and hasattr(given, "exec_driver_sql") and given.dialect.driver == "aiosqlite":
        given = (await given.run_sync(join_sqlalchemy)).driver_connection
    if not hasattr(given, "execute_fetchall"):
        return None
    if needs_begin(given):
        await given.execute_fetchall("BEGIN IMMEDIATE")
    return given
