"""PostgreSQL's version of the statement that gives a worker a used id."""

from __future__ import annotations

from dibs.brokers.sql import workers

REPLACED = {workers.ADD_WITH_ID: workers.ADD_WITH_ID.replace("VALUES", "OVERRIDING SYSTEM VALUE VALUES")}
