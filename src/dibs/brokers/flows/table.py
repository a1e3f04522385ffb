"""The tables of flows in a database. A SQL broker keeps them beside its jobs, RabbitMQ's leader in a private one.

    table = FlowTable(connection)
    effects = table.apply(records.enqueued(messages, now))
    for ends in table.ends_of([step.job for step in effects.ready if step.waits]): ...

It begins no transaction and takes no lock: writers of one flow must take turns.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from itertools import accumulate
from typing import Literal

import msgspec
from msgspec.structs import replace

from dibs.brokers.flows import reading, statements
from dibs.brokers.flows.contract import Cause, Change, FlowSummary, Links
from dibs.brokers.flows.reading import listed
from dibs.brokers.flows.rules import SEEN, State, Step
from dibs.brokers.tables import schema
from dibs.brokers.tables.connection import Connection
from dibs.ledger.job_info import Progress
from dibs.model.flows import InputEnd
from dibs.model.message import Message
lazy from dibs.brokers.flows.records import FlowRecord, read_call
lazy from dibs.brokers.flows.update import Effects, ReadAhead, Update

Waiting = Literal["pending", "ready", "stalled"]

#: How the names of the shared tables and their indexes begin.
_TABLES = ("dibs_flows", "dibs_members", "dibs_inputs")
# A call is apart from its step, because SQLite rewrites a whole row for each change of a count.
_CALLS = "CREATE TABLE dibs_member_calls (job TEXT PRIMARY KEY, call BLOB NOT NULL) STRICT"
_STEPS_WAITING = """
CREATE INDEX dibs_members_waiting ON dibs_members (state, queue) WHERE state IN ('pending', 'ready', 'stalled')"""
# Served by the rowid. A dump keeps this order, in which `take_ready` releases jobs.
_OLDEST = f"""
SELECT rowid, coalesce(length(result), 0), {statements.STEP} FROM dibs_members WHERE rowid > ? ORDER BY rowid LIMIT ?
"""  # noqa: S608
#: A page of a dump gets no further record once its results have so many bytes.
_PAGE_BYTES = 8 * 1024 * 1024


class FlowTable:
    """The flows of a broker that stores the jobs itself. A job that becomes ready is released at once.

    Args:
        connection: to a database with the tables.
        prefix: the namespace of new flows and of `summary`, with its dot, or "".
    """

    _holds_calls = False

    def __init__(self, connection: Connection, prefix: str = "") -> None:
        self._connection = connection
        self._prefix = prefix
        self._ahead: ReadAhead | None = None

    def read_ahead(self, jobs: Sequence[str]) -> None:
        """Begin the reads of the next `apply`, which must only end these jobs."""
        self._ahead = ReadAhead(self._connection, jobs)

    def apply(self, records: Sequence[FlowRecord], most_skips: int | None = None) -> Effects:
        """Apply records in order, and return what the broker must do. `most_skips` bounds `Effects.skipped`."""
        ahead, self._ahead = self._ahead, None
        return Update(self._connection, self._prefix, holds_calls=self._holds_calls, most_skips=most_skips).run(
            records, ahead
        )

    def ends_of(self, jobs: Collection[str]) -> Iterator[dict[str, list[InputEnd]]]:
        """Return the ends that `release` needs for each of these jobs. Call it before the next `apply`."""
        return reading.ends_of(self._connection, jobs)

    def steps(self, jobs: Collection[str]) -> dict[str, Step]:
        """Return the steps of those jobs that have one."""
        return reading.steps(self._connection, jobs)

    def causes(self, letters: Collection[str]) -> dict[str, Cause]:
        """Describe the dead letters that `Step.cause` names."""
        return reading.causes(self._connection, letters)

    def progress(self, jobs: Collection[str]) -> dict[str, Progress]:
        """Return the progress of jobs that wait: that of their inputs or, after a fan-out, of all jobs below them."""
        return reading.progress(self._connection, jobs)

    def unfinished(self, jobs: Collection[str]) -> list[tuple[str, State, int]]:
        """Return the id, state and version of the unfinished or stalled jobs among these and all their inputs."""
        return reading.unfinished(self._connection, jobs)

    def mark_cancelled(self, jobs: Collection[str]) -> None:
        """Keep the pending and stalled jobs among these from ever becoming ready. A dump has no marks."""
        if jobs:
            self._connection.execute(statements.MARK_CANCELLED, (listed(jobs),))

    def waiting_for(self, letters: Collection[str]) -> list[str]:
        """Return the jobs that depend on these, directly or not, and are not released. See `Effects.replayed`."""
        if not letters:
            return []
        found = self._connection.execute(statements.ALL_DEPENDENTS, (listed(letters),))
        return [job for job, state in found if state in {"pending", "ready", "stalled"}]

    def reach(self, change: Change, jobs: Collection[str]) -> int:
        return reading.reach(self._connection, change, jobs)

    def page(self, after: str, most: int) -> list[Step]:
        """Return at most `most` steps of any state and namespace, in the order of their ids. "" is before all."""
        return [Step(*row) for row in self._connection.execute(statements.PAGE, (after, most))]

    def links(self, job_id: str) -> Links | None:
        return reading.links(self._connection, job_id)

    def awaited(self, job_id: str) -> list[tuple[str, str]]:
        return reading.awaited(self._connection, job_id)

    def summary(self, *, is_thorough: bool = False) -> FlowSummary:
        return reading.summary(self._connection, self._prefix, is_thorough=is_thorough)

    def finished(self, before: int, most: int) -> list[str]:
        """Return at most `most` flows without an unfinished or stalled job since `before`, oldest first."""
        return [flow for (flow,) in self._connection.execute(statements.FINISHED, (before, most))]

    def forget(
        self, flows: Collection[str], most: int, copy: Callable[[Sequence[tuple[str, str]]], None] | None = None
    ) -> int:
        """Delete at most `most` steps of these finished flows, and return their number.

        A step goes with its edges. If a replay revives the flow in between, no count misses a change.
        `copy` gets the job and the flow of each step before that.
        """
        if not flows:
            return 0
        members = self._connection.execute(statements.MEMBERS, (listed(flows), most)).fetchall()
        if copy is not None:
            copy(members)
        jobs = (listed(job for job, _ in members),)
        for statement in (statements.DELETE_DEPENDENTS, statements.DELETE_INPUTS, statements.DELETE_STEPS):
            self._connection.execute(statement, jobs)
        if self._holds_calls:
            self._connection.execute(statements.DELETE_CALLS, jobs)
        counts = Counter(flow for _, flow in members)
        rows = [(flow, self._prefix, -count, 0, 0, 0, 0) for flow, count in counts.items()]
        self._connection.executemany(statements.COUNT_FLOW, rows)
        self._connection.execute(statements.DELETE_EMPTY_FLOWS, (listed(flows),))
        return len(members)


class HoldingFlowTable(FlowTable):
    """The flows of a broker that stores the members nowhere else. Its records carry their calls.

    A job stays ready until `take_ready` releases it.

    Args:
        connection: to an empty SQLite database, in which the tables are created.
    """

    _holds_calls = True

    def __init__(self, connection: Connection) -> None:
        super().__init__(connection)
        shared = [text for name, text in schema.objects().items() if name.startswith(_TABLES)]
        for statement in (*shared, _CALLS, _STEPS_WAITING):
            connection.execute(statement)

    def take_ready(self, queue: str, most: int) -> list[Step]:
        """Release at most `most` ready jobs of a queue, oldest first. Then their inputs no longer change them."""
        return self._release([Step(*row) for row in self._connection.execute(statements.READY, (queue, most))])

    def take_if_ready(self, jobs: Collection[str]) -> list[Step]:
        """Release those of these jobs that are ready, as `take_ready` does."""
        return self._release([step for step in self.steps(jobs).values() if step.state == "ready"])

    def _release(self, steps: list[Step]) -> list[Step]:
        self._connection.execute(statements.RELEASE, (listed(step.job for step in steps),))
        for step in steps:
            step.state = "released"
        return steps

    def calls(self, jobs: Collection[str]) -> dict[str, Message]:
        """Return the messages of those jobs that no record has ended. Raise `ValueError` if one is invalid."""
        return {job: read_call(call) for job, call in self._connection.execute(statements.CALLS, (listed(jobs),))}

    def clear_expiry(self, jobs: Collection[str]) -> None:
        """Remove the expiry from the calls of these jobs."""
        calls = self.calls(jobs)
        self.set_calls({job: replace(call, expires=None) for job, call in calls.items() if call.expires is not None})

    def set_calls(self, calls: Mapping[str, Message]) -> None:
        """Replace the calls of these jobs. No record says so, so only a dump passes the change on."""
        rows = [(job, msgspec.msgpack.encode(call)) for job, call in calls.items()]
        self._connection.executemany(statements.SET_CALL, rows)

    def unreleased(self, task: str, queue: str, *, only_fan_outs: bool) -> list[str]:
        """Return the pending and ready jobs of a task in a queue."""
        return [job for (job,) in self._connection.execute(statements.UNRELEASED, (queue, task, not only_fan_outs))]

    def unreleased_tasks(self) -> list[tuple[str, str]]:
        """Return each task and queue that has pending or ready jobs. It reads all of those."""
        return [(task, queue) for task, queue in self._connection.execute(statements.UNRELEASED_TASKS)]

    def with_outer_fan_outs(self, jobs: Collection[str]) -> list[str]:
        """Return these jobs, and those whose `progress` includes theirs."""
        outer = self._connection.execute(statements.OUTER_FAN_OUTS, (listed(jobs),))
        return list({*jobs, *(job for job, _ in outer)})

    def count_waiting(self) -> dict[tuple[Waiting, str], int]:
        """Count the jobs that are not released, by state and queue. It reads an index entry for each."""
        return {(state, queue): count for state, queue, count in self._connection.execute(statements.COUNT_WAITING)}

    def count_steps(self) -> int:
        """Return the number of steps in all states."""
        count: int = self._connection.execute(statements.COUNT_STEPS).fetchone()[0]
        return count

    def dump(self, most: int) -> Iterator[list[FlowRecord]]:
        """Yield pages of records from which `apply` builds these tables again, with released jobs as ready ones.

        Records may be applied between two pages. The dump and those records together then give the same tables.
        """
        after = 0
        while rows := self._connection.execute(_OLDEST, (after, most)).fetchall():
            del rows[bisect_left(list(accumulate(row[1] for row in rows)), _PAGE_BYTES) + 1 :]
            yield self._to_records([Step(*row[2:]) for row in rows])
            after = rows[-1][0]

    def _to_records(self, steps: Sequence[Step]) -> list[FlowRecord]:
        execute, jobs = self._connection.execute, (listed(step.job for step in steps),)
        calls = dict(execute(statements.CALLS, jobs).fetchall())
        ends = {job: (result, detail) for job, detail, result in execute(statements.ENDS, jobs)}
        origins = [step.job + statements.ORIGIN for step in steps if step.inputs]
        inputs = reading.inputs(self._connection, [step.job for step in steps] + origins)
        nested = dict(execute(statements.COUNT_NESTED, jobs).fetchall())
        records = []
        for step in steps:
            own, (result, detail) = tuple(inputs[step.job]), ends[step.job]
            state = _recorded_state(step, has_all_inputs=len(own) == step.inputs)
            data = result if state in SEEN else calls.get(step.job)
            head = step.job, step.flow, step.version, state, step.changed, data, detail, step.task, step.queue
            origin = tuple(name for name, _, _ in inputs.get(step.job + statements.ORIGIN, ()))
            records.append(FlowRecord(*head, own, nested=nested.get(step.job, 0), origin=origin))
        return records


def _recorded_state(step: Step, *, has_all_inputs: bool) -> Literal["pending", "ready", "done", "dead", "cancelled"]:
    if not step.waits:
        return SEEN.get(step.state, "ready")
    # Only a skipped job can lose inputs to `forget`. Without them it would be ready.
    return "pending" if has_all_inputs else "cancelled"
