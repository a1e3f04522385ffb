"""PostgreSQL's version of the statement that gives a worker a used id."""

from __future__ import annotations

from dibs.brokers.postgres.editing import swap
from dibs.brokers.sql import workers

REPLACED = {workers.ADD_WITH_ID: swap(workers.ADD_WITH_ID, "VALUES", "OVERRIDING SYSTEM VALUE VALUES")}
