"""Recognises an application's connection to PostgreSQL. It imports no driver, so it works without the extra."""

from typing import Any

from dibs.process.lending import Lent


def is_postgres(given: Any) -> bool:
    """Tell whether an argument of `enqueue_in` or `aenqueue_in` leads to PostgreSQL."""
    if isinstance(given, Lent) or hasattr(given, "stream"):  # `adopt` refuses other asynchronous ones
        return True
    if hasattr(given, "get_bind"):
        given = given.connection()
    if hasattr(given, "dialect"):
        return bool(given.dialect.name == "postgresql")
    return hasattr(getattr(given, "info", None), "transaction_status") or getattr(given, "vendor", "") == "postgresql"
