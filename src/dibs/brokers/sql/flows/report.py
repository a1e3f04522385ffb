"""The operator's side of flows."""
# ruff: noqa: S608 -- built from constants

from collections.abc import Collection

from dibs.brokers.contract import PurgeState
from dibs.brokers.flows.contract import Change, FlowSummary, Links, Member
from dibs.brokers.flows.reading import listed
from dibs.brokers.flows.table import FlowTable
from dibs.brokers.sql.engine import Engine
from dibs.brokers.sql.failover import repeatable
from dibs.brokers.sql.rows import FLOW_KEEP
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.states import WAITING
from dibs.ledger.flow_info import FlowInfo, FlowStatus
lazy from dibs.brokers.flows import listing
lazy from dibs.brokers.sql.admin.moving import ANY_OPEN_FLOW
lazy from dibs.brokers.sql.flows import pictures
lazy from dibs.brokers.sql.flows.picture_list import PictureList
lazy from dibs.brokers.sql.gate import merges

# Served by the primary keys.
_OWN = """
SELECT job FROM dibs_members AS step
WHERE job IN (SELECT value FROM json_each(?)) AND (SELECT namespace FROM dibs_flows WHERE flow = step.flow) = ?
"""
# Served by the indexes of the states, and by the primary key.
_IS_MEMBER = "(SELECT 1 FROM dibs_members WHERE job = id) = 1"
_WAITING_MEMBERS = {
    state: " UNION ALL ".join(
        f"SELECT id FROM dibs_jobs WHERE {part} AND queue = :queue AND {_IS_MEMBER}" for part in parts
    )
    for state, parts in WAITING.items()
}


class SqlFlows:
    """See `Flows`. `prefix` is the namespace with its dot, or "". Without it and an app, all flows are listed."""

    def __init__(self, engine: Engine, prefix: str, *, has_app: bool) -> None:
        self._engine = engine
        self._prefix = prefix
        self._listed = prefix if prefix or has_app else None

    @repeatable
    def links(self, job_id: str) -> Links | None:
        """Return the inputs and dependents of a job of this namespace."""
        with self._engine.snapshot() as connection:
            return FlowTable(connection).links(job_id) if self._own(connection, [job_id]) else None

    @repeatable
    def awaited(self, job_id: str) -> list[tuple[str, str]]:
        with self._engine.snapshot() as connection:
            return FlowTable(connection).awaited(job_id) if self._own(connection, [job_id]) else []

    @repeatable
    def reach(self, change: Change, ids: Collection[str]) -> int:
        """Count the other jobs that this change would cancel or revive. Without a namespace, in all of them."""
        with self._engine.snapshot() as connection:
            jobs = merges.resolve(connection, ids).values()
            return FlowTable(connection).reach(change, self._own(connection, jobs) if self._prefix else jobs)

    @repeatable
    def reach_of_purge(self, queue: str, states: Collection[PurgeState]) -> int:
        with self._engine.snapshot() as connection:
            if connection.execute(ANY_OPEN_FLOW).fetchone() is None:
                return 0
            parameters = {"queue": self._prefix + queue, "now": self._engine.now()}
            jobs = [job for state in states for (job,) in connection.execute(_WAITING_MEMBERS[state], parameters)]
            return FlowTable(connection).reach("purge", jobs)

    @repeatable
    def summary(self, *, is_thorough: bool = False) -> FlowSummary:
        with self._engine.snapshot() as connection:
            return FlowTable(connection, self._prefix).summary(is_thorough=is_thorough)

    @repeatable
    def newest(self, status: FlowStatus | None, most: int) -> list[FlowInfo]:
        """List the flows that have their steps or a picture."""
        with self._engine.snapshot() as connection:
            flows = listing.FlowList(connection, self._listed, 0).newest(status, most)
            has_finished = status in {None, "finished"}
            return PictureList(connection, self._listed).add_to(flows, most) if has_finished else flows

    @repeatable
    def whole(self, job_id: str, most: int) -> tuple[FlowInfo, list[Member]] | None:
        with self._engine.snapshot() as connection:
            job_id = merges.resolve(connection, [job_id])[job_id]
            kept = PictureList(connection, self._listed)
            flow = listing.FlowList(connection, self._listed, 0).find(job_id)
            if flow is None or (self._may_lack_steps(flow) and not pictures.find_whole(connection, [flow.id])):
                picture = (flow and kept.of_flow(flow)) or kept.of_job(job_id)
                return kept.whole(picture, most) if picture else None
            return flow, listing.members(connection, flow.id) if sum(flow.counts.values()) <= most else []

    def _may_lack_steps(self, flow: FlowInfo) -> bool:
        return flow.status == "finished" and flow.changed <= self._engine.now() - round(FLOW_KEEP * 1000)

    def _own(self, connection: Connection, ids: Collection[str]) -> list[str]:
        """Return those of these jobs that are in a flow of this namespace."""
        return [job for (job,) in connection.execute(_OWN, (listed(ids), self._prefix))]
