"""The operator's side of flows."""

from __future__ import annotations

from dibs.brokers.flows.contract import FlowSummary, Links
from dibs.brokers.flows.table import FlowTable
from dibs.brokers.sql.engine import Engine

# Served by the primary keys.
_NAMESPACE = "SELECT namespace FROM dibs_flows WHERE flow = (SELECT flow FROM dibs_steps WHERE job = ?)"


class SqlFlows:
    """See `Flows`. `prefix` is the namespace with its dot, or ""."""

    def __init__(self, engine: Engine, prefix: str) -> None:
        self._engine = engine
        self._prefix = prefix

    def links(self, job_id: str) -> Links | None:
        """Return the inputs and dependents of a job of this namespace."""
        with self._engine.snapshot() as connection:
            found = connection.execute(_NAMESPACE, (job_id,)).fetchone()
            return FlowTable(connection).links(job_id) if found and found[0] == self._prefix else None

    def summary(self) -> FlowSummary:
        """Count the flows that have not finished."""
        with self._engine.snapshot() as connection:
            return FlowTable(connection, self._prefix).summary()
