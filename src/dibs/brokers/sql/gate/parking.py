"""Parks gated jobs and merges calls. Only the transitions call the functions that write."""

from collections import Counter, defaultdict
from collections.abc import Collection, Container, Iterable, Mapping, Sequence
from typing import Any, Literal

import msgspec
from msgspec.structs import replace

from dibs.brokers.sql.gate import covers, joint_lines, lines, turns
from dibs.brokers.sql.gate.table import GatedJob, WaitingRow, unindex
from dibs.brokers.sql.gate.turn_table import FairValue
from dibs.brokers.sql.job_table import JobTable
from dibs.brokers.tables.connection import Connection
from dibs.model.keys import KEYS, Keys, read_keys, with_keys
from dibs.model.merging import (
    bring_forward,
    count_older_call,
    is_debounced,
    is_debounced_late,
    mark_replay,
    must_continue,
    refresh,
    restart,
    restarts,
    shares_content,
)
from dibs.model.message import Message

#: Where jobs that are parked come from. None if they are new.
Origin = Literal["run", "death"] | None

#: If this many jobs of one key are parked together, they go straight to its line, and no claim has to move them.
_LONG_LINE = 1000
#: The most calls that one claim merges.
MERGED_AT_ONCE = 1000

# Served by the primary key.
_ENQUEUED = "SELECT seq, enqueued FROM dibs_jobs WHERE seq IN (SELECT value FROM json_each(?))"


def admit(connection: Connection, jobs: JobTable, calls: Sequence[Message]) -> dict[str, str]:
    """Park or merge the gated jobs among new calls, whose rows were just inserted.

    A merged call's row is deleted. The result maps its id to that of the job that does the work.
    """
    gated = {call.id: (call, keys) for call in calls if call.headers and (keys := read_keys(call.headers))}
    if not gated:
        return {}
    found = jobs.gate.find(connection, list(gated))
    merger = _Merger(connection, jobs, [keys for _, keys in gated.values()])
    for job in sorted(found, key=lambda job: job.seq):
        merger.add(job, job.queue.removesuffix(gated[job.id][0].queue))
    return merger.store()


def admit_unmerged(connection: Connection, jobs: JobTable, queues: Collection[str], prefix: str) -> dict[str, str]:
    """Do as `admit` for some calls that were stored unmerged in a caller's transaction."""
    if not (found := jobs.gate.find_unmerged(connection, queues, prefix, MERGED_AT_ONCE)):
        return {}
    merger = _Merger(connection, jobs, [job.keys for job in found])
    for job in found:
        merger.add(job, prefix)
    return merger.store()


def lock_revised(connection: Connection, jobs: JobTable, revised: Iterable[Message]) -> None:
    """Lock the keys that `admit_revised` needs. Like a producer, the caller must do that before it locks jobs."""
    keyed = [(job, read_keys(job.headers)) for job in revised]
    if unique := {keys.unique for job, keys in keyed if keys and _meets_others(job, keys)}:
        jobs.gate.find_waiting(connection, unique)


def admit_revised(connection: Connection, jobs: JobTable, ids: Sequence[str], prefix: str) -> dict[str, str]:
    """Do as `admit` for waiting jobs that have got other keys. They keep their turns."""
    found = sorted(jobs.gate.find(connection, ids), key=lambda job: (not _must_continue(job), job.seq))
    merger = _Merger(connection, jobs, [job.keys for job in found if _meets_others(job, job.keys)])
    for job in found:
        merger.add_revised(job, prefix)
    return merger.store(keeps_turns=True)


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


def keep_seqs(connection: Connection, jobs: JobTable, requeued: Iterable[tuple[int, Message, Message]]) -> None:
    """Store `called_seq` in the requeued jobs that are debounced late. See `ordering.place_newcomers`."""
    keyed = [(seq, after.id, keys) for seq, _, after in requeued if (keys := read_keys(after.headers))]
    if seqs := {job_id: seq for seq, job_id, keys in keyed if is_debounced_late(keys) and not keys.called_seq}:
        for job in list(jobs.gate.find(connection, list(seqs))):
            job.keys = replace(job.keys, called_seq=seqs[job.id])
            jobs.gate.set_keys(connection, job)


def gated_ids(messages: Iterable[Message]) -> list[str]:
    """Return the ids of the messages that have keys."""
    return [message.id for message in messages if KEYS in message.headers and read_keys(message.headers)]


class _Merger:
    """Decides about a batch of calls or of jobs that have run, with one read before and one write after."""

    def __init__(self, connection: Connection, jobs: JobTable, keys: Sequence[Keys]) -> None:
        self._connection = connection
        self._jobs = jobs
        unique = {each.unique for each in keys if each.unique}
        skipping = {each.unique for each in keys if each.unique and each.skips}
        # In this order, so that a job that another transaction starts or fans out meanwhile is found.
        waiting = jobs.gate.find_waiting(connection, unique) if unique else ()
        running = jobs.gate.find_running(connection, skipping) if skipping else ()
        covering = covers.taking_calls(connection, skipping) if skipping else {}
        self._waiting = defaultdict[str, list[GatedJob]](list)
        #: Those that are `is_debounced_late`, by `seq`. They can be many, and nothing is merged into them.
        self._late = defaultdict[str, dict[int, GatedJob]](dict)
        for job in waiting:
            if not job.keys.is_member:
                self._add_waiting(job)
        #: By key, the id of the job that holds it.
        self._holders = covering | {job.keys.unique: job.id for job in running if not job.keys.is_member}
        self._now = jobs.now()
        self._changed: dict[int, GatedJob] = {}
        #: By `seq`, the jobs that take the content of a debounced call or job, with the id of the last one.
        self._taken: dict[int, tuple[GatedJob, str]] = {}
        #: The debounced keys whose waiting jobs may differ in their content.
        self._unshared: set[str] = set()
        #: The `seq` of each job that comes back from a run.
        self._back: set[int] = set()
        self._merged: dict[str, str] = {}
        self._skew = jobs.skew

    def add(self, call: GatedJob, prefix: str) -> None:
        """Merge a call into a job of its key, or make it the waiting job."""
        key = "" if call.keys.is_member else call.keys.unique
        if key and call.keys.debounce:
            call.last_call = call.seq
            self._unshared.add(key)
        if key and (job := self._next_waiting(call.keys)):
            message, waiting = _to_message(call, prefix, self._skew), _to_message(job, prefix, self._skew)
            self._merged[message.id] = job.id
            if call.seq >= job.last_call or not is_debounced(message):
                self._bring_forward(job, waiting, message)
                if is_debounced(message):
                    job.last_call = call.seq
            else:
                self._count_older_call(job, waiting, message)
        elif key and call.keys.skips and key in self._holders:
            self._merged[call.id] = self._holders[key]
        else:
            self._changed[call.seq] = call
            self._waiting[key].append(call)

    def add_revised(self, revised: GatedJob, prefix: str) -> None:
        """Merge a job with new keys into a waiting one, unless it has run. The newer debounced content wins.

        Half-done jobs that must continue take their duplicate instead. Add them first, so that no merge is undone.
        """
        keys = revised.keys
        if not _may_merge(revised, keys):
            self.add_back([revised])
            return
        job = self._next_waiting(keys)
        if job is not None and _must_continue(revised):
            self._absorb(revised, job, prefix)
            job = None
        if job is None:
            self._changed[revised.seq] = revised
            self._waiting[keys.unique].append(revised)
            return
        message, waiting = _to_message(revised, prefix, self._skew), _to_message(job, prefix, self._skew)
        self._merged[message.id] = job.id
        if not keys.debounce or _recency(revised) > _recency(job):
            self._bring_forward(job, waiting, with_keys(message, replace(keys, called_seq=_recency(revised)[1])))
            job.last_call = max(job.last_call, revised.last_call)

    def add_back(self, back: Iterable[GatedJob]) -> None:
        """Let jobs wait again after a run. They are never merged."""
        for job in back:
            self._changed[job.seq] = job
            self._back.add(job.seq)
            if shares_content(job.keys):
                key = job.keys.unique
                self._waiting[key] = [other for other in self._waiting[key] if other.seq != job.seq]
                self._add_waiting(job)
                self._unshared.add(key)

    def store(self, returning: Collection[int] = (), *, keeps_turns: bool = False) -> dict[str, str]:
        """Write the results, and return the merged calls. See `turns.give` for `returning`."""
        connection, gate = self._connection, self._jobs.gate
        for key in self._unshared:
            if len(waiting := [*self._waiting[key], *self._late[key].values()]) > 1:
                self._share([job for job in waiting if shares_content(job.keys)])
        if self._taken:
            gate.take_content(connection, list(self._taken.values()))
        fair = [seq for seq, job in self._changed.items() if job.keys.fair and (job.keys.unique or keeps_turns)]
        kept = gate.turns.of_jobs(connection, fair) if fair and (self._merged or self._taken or keeps_turns) else {}
        _park(connection, self._jobs, list(self._changed.values()), self._now, kept, returning)
        if self._merged:
            gate.drop_calls(connection, list(self._merged))
        return self._merged

    def _absorb(self, half_done: GatedJob, other: GatedJob, prefix: str) -> None:
        """Merge a parked job into a half-done one, unless it must stay too or would make that one start over."""
        if other.keys.skips and _may_merge(other, other.keys) and not _must_continue(other):
            message, kept = _to_message(other, prefix, self._skew), _to_message(half_done, prefix, self._skew)
            self._merged[message.id] = half_done.id
            self._bring_forward(half_done, kept, message)
            self._waiting[other.keys.unique].remove(other)
            unindex(self._connection, [other.seq])

    def _add_waiting(self, job: GatedJob) -> None:
        if is_debounced_late(job.keys):
            self._late[job.keys.unique][job.seq] = job
        else:
            self._waiting[job.keys.unique].append(job)

    def _share(self, waiting: list[GatedJob]) -> None:
        """Give these jobs of one key the newest content among them."""

        def newness(job: GatedJob) -> tuple[int, bool]:
            return job.last_call, job.seq not in self._back

        givers = [job for job in waiting if not is_debounced_late(job.keys)]
        if not givers:
            return
        newest = max(givers, key=newness)
        earlier = self._enqueued_before(givers, waiting) if len(givers) < len(waiting) else ()
        _, source = self._taken.get(newest.seq, (newest, newest.id))
        for job in waiting:
            is_older = job.seq in earlier if is_debounced_late(job.keys) else newness(job) < newness(newest)
            if is_older:
                _set_headers(job, refresh(_to_message(job, "", 0), _to_message(newest, "", 0)))
                job.last_call = newest.last_call
                self._taken[job.seq], self._changed[job.seq] = (job, source), job

    def _enqueued_before(self, givers: Iterable[GatedJob], waiting: Sequence[GatedJob]) -> set[int]:
        """Return the `seq` of the jobs that are older than a giver. A requeue changes `seq`, so that is no age."""
        seqs = msgspec.json.encode([job.seq for job in waiting]).decode()
        enqueued = {seq: time or 0 for seq, time in self._connection.execute(_ENQUEUED, (seqs,))}
        ages = {job.seq: (job.keys.called or enqueued[job.seq], _recency(job)[1]) for job in waiting}
        last = max(ages[job.seq] for job in givers)
        return {seq for seq, age in ages.items() if age < last}

    def _next_waiting(self, keys: Keys) -> GatedJob | None:
        now, found = self._now, self._waiting[keys.unique]
        fit = (job for job in found if job.id != keys.follows and (job.expires is None or job.expires >= now))
        return min(fit, key=lambda job: (max(job.not_before, now), job.seq), default=None)

    def _count_older_call(self, job: GatedJob, waiting: Message, call: Message) -> None:
        """Its transaction has committed late, so it too may be about an item that the job has passed."""
        after = count_older_call(restart(waiting) if restarts(waiting, call) else waiting, call)
        if after != waiting:
            _set_headers(job, after)
            self._jobs.gate.set_headers(self._connection, job)
            job.due, self._changed[job.seq] = after.due and after.due + self._skew, job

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
        elif restarts(waiting, call):
            _set_headers(job, after)
            self._jobs.gate.set_headers(self._connection, job)
        if after != waiting:
            job.due, job.priority, job.expires = after.due and after.due + self._skew, after.priority, after.expires
            self._changed[job.seq] = job


def _may_merge(job: GatedJob | Message, keys: Keys) -> bool:
    has_run = keys.is_replay or job.attempt > 1 or job.crashes
    return bool(keys.unique) and not (keys.is_member or has_run or is_debounced_late(keys))


def _must_continue(job: GatedJob) -> bool:
    return job.keys.skips and must_continue(_to_message(job, "", 0))


def _meets_others(job: GatedJob | Message, keys: Keys) -> bool:
    """Tell whether a revised job needs the waiting jobs of its key. Those that never merge can be many."""
    return _may_merge(job, keys) or shares_content(keys)


def _recency(job: GatedJob) -> tuple[int, int]:
    """Sort debounced jobs by their last call."""
    return job.keys.called or job.keys.first_call, job.keys.called_seq or max(job.last_call, job.seq)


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
    except msgspec.DecodeError, ValueError, RecursionError:
        return {}


def _park(
    connection: Connection,
    jobs: JobTable,
    gated: list[GatedJob],
    now: int,
    kept: Mapping[tuple[int, FairValue], int],
    returning: Collection[int] = (),
) -> None:
    """Park jobs. `kept` has the turns that they had until now. See `turns.give` for `returning`."""
    if not gated:
        return
    gated.sort(key=lambda job: job.seq)
    limit_keys = {job.seq: job.keys.limit_keys for job in gated}
    counts = Counter(limit_keys.values())
    waiting = []
    for job in gated:
        keys, due, limits = job.keys, job.not_before, limit_keys[job.seq]
        line = None if due > now else _first_line(job, limits if counts[limits] >= _LONG_LINE else ())
        waiting += [
            WaitingRow(job.seq, queue, job.priority, keys.unique or None, due, job.expires, line, keys.fair or None)
            for queue in _stored_queues(job.queue, keys)
        ]
    if fair := {
        index: (row.place, FairValue(row.of_queue, row.rank, row.fair))
        for index, row in enumerate(waiting)
        if row.fair and row.line is not None
    }:
        new = [each for each in fair.values() if each not in kept]
        given = {**kept, **dict(zip(new, turns.give(connection, jobs.gate, new, returning, limit_keys), strict=True))}
        for index, each in fair.items():
            waiting[index] = waiting[index]._replace(turn=given[each])
    jobs.gate.park(connection, gated, waiting)
    if wakes := {row.line: now for row in waiting if row.line and lines.JOINT in row.line}:
        jobs.gate.rates.set_timers(connection, wakes, now)
    if ordered := [(job.keys.limit_key, job.seq, job.id) for job in gated if job.keys.is_ordered]:
        jobs.gate.order.join(connection, ordered)


def _first_line(job: GatedJob, keys: Sequence[str]) -> str:
    """Return the line in which a due job waits for these keys, which may be none."""
    if len(keys) > 1:
        return joint_lines.name(job.queue, keys, is_fair=bool(job.keys.fair))
    return lines.name(keys[0] if keys else "", is_fair=bool(job.keys.fair))


def _stored_queues(own: str, keys: Keys) -> Iterable[str]:
    """Return the queues in which a job waits, with the namespace that its own queue has."""
    names = [name for name in keys.queues if f".{own}".endswith(f".{name}")]
    return {own.removesuffix(max(names, key=len)) + name for name in keys.queues} if names else [own]
