"""Parks gated jobs and merges calls. Only the transitions call the functions that write."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Container, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Literal

import msgspec

from dibs.brokers.sql.gate import lines, turns
from dibs.brokers.sql.gate.table import GatedJob, WaitingRow
from dibs.brokers.sql.gate.turn_table import Value
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.queries import IS_PARKED
from dibs.model.keys import KEYS, Keys, read_keys, with_keys
from dibs.model.merging import Merges, bring_forward, is_debounced, mark_replay, refresh, shares_content
from dibs.model.message import Message

if TYPE_CHECKING:
    from dibs.brokers.sql.job_table import JobTable

#: Where jobs that are parked come from. None if they are new.
Origin = Literal["run", "death"] | None

#: If this many jobs of one key are parked together, they go straight to its line, and no claim has to move them.
_LONG_LINE = 1000
#: The most calls that one claim merges.
_MERGED_AT_ONCE = 1000

# Served by dibs_delayed alone, except for the jobs that it finds.
_UNINDEXED = f"""
SELECT id FROM dibs_jobs WHERE queue IN (SELECT value FROM json_each(?)) AND {IS_PARKED}
AND NOT EXISTS (SELECT 1 FROM dibs_waiting WHERE place = seq AND of_queue = queue)
"""  # noqa: S608 -- of constants


def admit(connection: Connection, jobs: JobTable, calls: Sequence[Message]) -> Merges:
    """Park or merge the gated jobs among new calls, whose rows were just inserted.

    A merged call's row is deleted. The result maps its id to that of the job that does the work.
    """
    gated = {call.id: (call, keys) for call in calls if call.headers and (keys := read_keys(call.headers))}
    if not gated:
        return Merges()
    found = jobs.gate.find(connection, list(gated))
    merger = _Merger(connection, jobs, [keys for _, keys in gated.values()])
    for job in sorted(found, key=lambda job: job.seq):
        merger.add(job, job.queue.removesuffix(gated[job.id][0].queue))
    return merger.store()


def admit_unmerged(connection: Connection, jobs: JobTable, queues: Collection[str], prefix: str) -> Merges:
    """Do as `admit` for some calls that were stored unmerged in a caller's transaction."""
    if not (found := jobs.gate.find_unmerged(connection, queues, _MERGED_AT_ONCE)):
        return Merges()
    merger = _Merger(connection, jobs, [job.keys for job in found])
    for job in found:
        merger.add(job, prefix)
    return merger.store()


def park(
    connection: Connection, jobs: JobTable, ids: Sequence[str], returning: Container[str] = (), origin: Origin = None
) -> None:
    """Park the gated jobs among these. Those in `returning` were given back by their holder, and keep their turn."""
    if ids:
        found = list(jobs.gate.find(connection, ids))
        given_back = {job.seq for job in found if job.id in returning}
        if origin and (debounced := [job for job in found if shares_content(job.keys)]):
            if origin == "run":
                merger = _Merger(connection, jobs, [job.keys for job in debounced])
                merger.add_back(found)
                merger.store(given_back)
                return
            for job in debounced:
                _set_headers(job, mark_replay(_to_message(job, "", 0)))
                jobs.gate.set_keys(connection, job)
        _park(connection, jobs, found, jobs.now(), {}, given_back)


def gated_ids(messages: Iterable[Message]) -> list[str]:
    """Return the ids of the messages that have keys."""
    return [message.id for message in messages if KEYS in message.headers and read_keys(message.headers)]


def find_unindexed(connection: Connection, queues_json: str) -> list[str]:
    """Return the parked jobs that the `dibs move` of an older version has brought to these queues."""
    return [job_id for (job_id,) in connection.execute(_UNINDEXED, (queues_json,))]


class _Merger:
    """Decides about a batch of calls or of jobs that have run, with one read before and one write after."""

    def __init__(self, connection: Connection, jobs: JobTable, keys: Sequence[Keys]) -> None:
        self._connection = connection
        self._jobs = jobs
        unique = {each.unique for each in keys if each.unique}
        skipping = {each.unique for each in keys if each.unique and each.skips}
        # In this order, so that a job that another transaction starts meanwhile is found.
        waiting = jobs.gate.find_waiting(connection, unique) if unique else ()
        running = jobs.gate.find_running(connection, skipping) if skipping else ()
        self._waiting = defaultdict[str, list[GatedJob]](list)
        for job in waiting:
            if not job.keys.is_member:
                self._waiting[job.keys.unique].append(job)
        self._running = {job.keys.unique: job for job in running if not job.keys.is_member}
        self._now = jobs.now()
        self._changed: dict[int, GatedJob] = {}
        #: By `seq`, the jobs that take the content of a debounced call or job, with the id of the last one.
        self._taken: dict[int, tuple[GatedJob, str]] = {}
        #: The debounced keys whose waiting jobs may differ in their content.
        self._unshared: set[str] = set()
        #: The `seq` of each job that comes back from a run.
        self._back: set[int] = set()
        self._merged = Merges()
        self._skew = jobs.skew

    def add(self, call: GatedJob, prefix: str) -> None:
        """Merge a call into a job of its key, or make it the waiting job."""
        key = "" if call.keys.is_member else call.keys.unique
        if key and call.keys.debounce:
            call.last_call = call.seq
            self._unshared.add(key)
        if key and (job := self._next_waiting(call.keys)):
            message, waiting = _to_message(call, prefix, self._skew), _to_message(job, prefix, self._skew)
            self._merged.add(message, job.id, waiting.headers)
            if call.seq >= job.last_call or not is_debounced(message):
                self._bring_forward(job, waiting, message)
                if is_debounced(message):
                    job.last_call = call.seq
        elif key and call.keys.skips and (job := self._running.get(key)):
            self._merged.add(_to_message(call, prefix, self._skew), job.id, _decode_headers(job.headers))
        else:
            self._changed[call.seq] = call
            self._waiting[key].append(call)

    def add_back(self, back: Iterable[GatedJob]) -> None:
        """Let jobs wait again after a run. They are never merged."""
        for job in back:
            self._changed[job.seq] = job
            self._back.add(job.seq)
            if shares_content(job.keys):
                key = job.keys.unique
                self._waiting[key] = [*(other for other in self._waiting[key] if other.seq != job.seq), job]
                self._unshared.add(key)

    def store(self, returning: Collection[int] = ()) -> Merges:
        """Write the results, and return the merged calls. See `turns.give` for `returning`."""
        connection, gate = self._connection, self._jobs.gate
        for key in self._unshared:
            if len(waiting := self._waiting[key]) > 1:
                self._share([job for job in waiting if shares_content(job.keys)])
        if self._taken:
            gate.take_content(connection, list(self._taken.values()))
        fair = [seq for seq, job in self._changed.items() if job.keys.fair and job.keys.unique]
        kept = gate.turns.of_jobs(connection, fair) if fair and (self._merged or self._taken) else {}
        _park(connection, self._jobs, list(self._changed.values()), self._now, kept, returning)
        if self._merged:
            gate.drop_calls(connection, list(self._merged))
        return self._merged

    def _share(self, waiting: list[GatedJob]) -> None:
        """Give these jobs of one key the newest content among them."""

        def newness(job: GatedJob) -> tuple[int, bool]:
            return job.last_call, job.seq not in self._back

        if (newest := max(waiting, key=newness, default=None)) is None:
            return
        _, source = self._taken.get(newest.seq, (newest, newest.id))
        for job in waiting:
            if newness(job) < newness(newest):
                _set_headers(job, refresh(_to_message(job, "", 0), _to_message(newest, "", 0)))
                job.last_call = newest.last_call
                self._taken[job.seq], self._changed[job.seq] = (job, source), job

    def _next_waiting(self, keys: Keys) -> GatedJob | None:
        now, found = self._now, self._waiting[keys.unique]
        fit = (job for job in found if job.id != keys.follows and (job.expires is None or job.expires >= now))
        return min(fit, key=lambda job: (max(job.not_before, now), job.seq), default=None)

    def _bring_forward(self, job: GatedJob, waiting: Message, call: Message) -> None:
        if (keys := job.keys.with_queue(waiting.queue, call.queue)) is not job.keys:
            job.keys = keys
            self._jobs.gate.set_keys(self._connection, job)
            self._changed[job.seq] = job
            waiting = with_keys(waiting, keys)
            job.headers = msgspec.json.encode(waiting.headers)
        after = bring_forward(waiting, call)
        if is_debounced(call):
            _set_headers(job, after)
            self._taken[job.seq] = job, call.id
        if after != waiting:
            job.due, job.priority, job.expires = after.due and after.due + self._skew, after.priority, after.expires
            self._changed[job.seq] = job


def _to_message(job: GatedJob, prefix: str, skew: int) -> Message:
    """Return what `dibs.model.merging` reads of a job. Its time is on this machine's clock, as those in its keys."""
    return Message(
        body=b"",
        queue=job.queue.removeprefix(prefix),
        id=job.id,
        task=job.task,
        headers=_decode_headers(job.headers),
        priority=job.priority,
        attempt=job.attempt,
        crashes=job.crashes,
        due=job.due and job.due - skew,
        expires=job.expires,
    )


def _set_headers(job: GatedJob, message: Message) -> None:
    job.keys, job.headers = read_keys(message.headers) or job.keys, msgspec.json.encode(message.headers)


def _decode_headers(data: bytes) -> dict[str, Any]:
    try:
        return msgspec.json.decode(data, type=dict[str, Any])
    except (ValueError, RecursionError):
        return {}


def _park(
    connection: Connection,
    jobs: JobTable,
    gated: list[GatedJob],
    now: int,
    kept: Mapping[tuple[int, Value], int],
    returning: Collection[int] = (),
) -> None:
    """Park jobs. `kept` has the turns that they had until now. See `turns.give` for `returning`."""
    if not gated:
        return
    gated.sort(key=lambda job: job.seq)
    counts = Counter(job.keys.limit_key for job in gated)
    waiting = []
    for job in gated:
        keys, due = job.keys, job.not_before
        line = None if due > now else keys.limit_key if counts[keys.limit_key] >= _LONG_LINE else ""
        if keys.fair and line is not None:
            line = lines.name(line, is_fair=True)
        waiting += [
            WaitingRow(job.seq, queue, job.priority, keys.unique or None, due, job.expires, line, keys.fair or None)
            for queue in _stored_queues(job.queue, keys)
        ]
    if fair := {
        index: (row.place, Value(row.of_queue, row.rank, row.fair))
        for index, row in enumerate(waiting)
        if row.fair and row.line is not None
    }:
        new = [each for each in fair.values() if each not in kept]
        limit_keys = {job.seq: job.keys.limit_key for job in gated}
        given = {**kept, **dict(zip(new, turns.give(connection, jobs.gate, new, returning, limit_keys), strict=True))}
        for index, each in fair.items():
            waiting[index] = waiting[index]._replace(turn=given[each])
    jobs.gate.park(connection, gated, waiting)
    if ordered := [(job.keys.limit_key, job.seq, job.id) for job in gated if job.keys.is_ordered]:
        jobs.gate.order.join(connection, ordered)


def _stored_queues(own: str, keys: Keys) -> Iterable[str]:
    """Return the queues in which a job waits, with the namespace that its own queue has."""
    names = [name for name in keys.queues if f".{own}".endswith(f".{name}")]
    return {own.removesuffix(max(names, key=len)) + name for name in keys.queues} if names else [own]
