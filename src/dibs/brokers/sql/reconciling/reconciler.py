"""One worker's share in reconciling: follows the other workers, and runs the scans of the tasks that it leads."""

import logging
import math
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import NamedTuple

from msgspec.structs import replace

from dibs.brokers.batches import Group, parts_of
from dibs.brokers.reconciling import Precedence, Standing
from dibs.brokers.sql.engine import WorkerSession
from dibs.brokers.sql.reconciling import catalogs, passes, reading, revisions
from dibs.brokers.sql.reconciling.scans import CatchUp, PassScan, ScanStep
from dibs.brokers.sql.transitions import Transaction, transaction
from dibs.errors import BrokerError
from dibs.model.keys import KEYS, read_keys
from dibs.model.message import Delivery, Message
from dibs.schedules.registrations import Registration
from dibs.schedules.task_catalog import NO_DECLARATION, unpack_catalog

_LOG = logging.getLogger("dibs.worker")

#: Seconds between two checks for other workers and outdated jobs. It grows with every `_READERS` workers.
_CHECK_EVERY, _READERS = 2.0, 16
#: Seconds between two checks while a pass waits for stragglers or is led by another worker.
_WAIT = 0.2
#: Seconds until the next step after an error. The worker must get to its jobs in between.
_AFTER_ERROR = 3.0
#: For these seconds after a claim of many jobs, a pass pauses that long after each step that changes nothing.
#: Checking a job costs more than running a short one, and its delivery checks it too.
_YIELD, _MANY_JOBS = 0.1, 64


class _Plan(NamedTuple):
    """What a roster requires of one worker."""

    version: str
    workers: catalogs.Roster
    #: Those of its current tasks.
    shares: dict[str, passes.Share]
    #: The rows of all tasks as they were read, and those that its own tasks need.
    stored: passes.Rows
    rows: passes.Rows
    #: By task, the limit that must wait.
    holds: dict[str, str]

    @property
    def changed(self) -> passes.Rows:
        """The rows to store."""
        return {name: each for name, each in self.rows.items() if each != self.stored.get(name, {})}


class SqlReconciler:
    """See `Reconciler`. It uses the session of its consumer."""

    def __init__(self, session: WorkerSession, member: Registration, *, prefix: str) -> None:
        self.standing = Standing()
        #: Each of this worker's queues has at least this many workers.
        self.fewest_workers = 1
        self.is_caught_up = False
        self._session = session
        self._prefix = prefix
        self._registration = member
        self._has_joined = self._is_closed = False
        self._catalogs = catalogs.Reader()
        self._roster = catalogs.Roster([], Precedence(()), {})
        #: The roster's version at the last `_adopt`.
        self._version = ""
        #: The shares of the current tasks whose passes have not ended.
        self._awaited: dict[str, passes.Share] = {}
        self._pass: PassScan | None = None
        self._catch_up = CatchUp(prefix, frozenset(member.queues))
        #: The batch that the caller has, until `_adopt` voids it.
        self._step: ScanStep | None = None
        #: The monotonic time of the next step. Infinite while the caller has a batch, and after `close`.
        self._due = 0.0
        #: See `_YIELD`.
        self._yields_until = 0.0
        self.update(member)

    def update(self, member: Registration) -> None:
        self._registration = replace(member, declared=b"", started=member.started + self._session.jobs.skew)
        self._tasks = unpack_catalog(member.catalog).tasks
        self._has_joined = self.is_caught_up = False
        with suppress(BrokerError):  # the next `take` or claim tries again
            self.join()

    def join(self) -> None:
        """Store the worker's catalog and holds, unless that is done. No claim may come before it."""
        if not (self._has_joined or self._is_closed):
            self._adopt(self._store_plan())

    def timeout(self) -> float:
        """Return the seconds until `take` has work. A routine check waits for the worker's next turn."""
        return math.inf if self.is_caught_up else max(0.0, self._due - time.monotonic())

    def plan(self, moment: float) -> None:
        """Set the monotonic time of the next routine check."""
        if self.is_caught_up and not self._is_closed:
            self._due = moment

    def check_standing(self) -> None:
        """Update `standing` after a claim that looks outdated: a new worker may have revised its jobs."""
        with suppress(BrokerError):  # the jobs are claimed, and the next `take` meets the error again
            self._follow_workers()

    def looks_outdated(self, claimed: Sequence[Delivery]) -> bool:
        """Tell whether the first job of any task and queue has other keys than its declaration asks for."""
        tasks, overruled = self._tasks, self.standing.overruled
        if self._pass is not None and len(claimed) >= _MANY_JOBS:
            self._yields_until = time.monotonic() + _YIELD
        firsts: dict[tuple[str, str], Mapping[str, object]] = {}
        for part in parts_of(claimed):
            if type(part) is Group:  # its jobs have no keys
                for task in set(part.columns.tasks):
                    firsts.setdefault((task, part.columns.common.queue), {})
            else:
                for each in part:
                    firsts.setdefault((each.message.task or "", each.message.queue), each.message.headers)
        for (name, queue), headers in firsts.items():
            may_differ = name in tasks and (KEYS in headers or tasks[name].declaration != NO_DECLARATION)
            if may_differ and (name, queue) not in overruled and not tasks[name].fits(read_keys(headers)):
                return True
        return False

    def take(self) -> Sequence[Message]:
        if time.monotonic() < self._due:
            return ()
        with self._pausing_after_error():
            self._follow_workers()
            step = self._read_step()
        if step is None:
            self._rest()
            return ()
        self._step = step
        if not step.jobs:
            self.store(())
            return ()
        self._due, self.is_caught_up = math.inf, False
        return [job.to_message(self._prefix, self._session.jobs.skew) for job in step.jobs.values()]

    def store(self, revised: Sequence[Message]) -> None:
        step, self._step = self._step, None
        self._due = math.inf if self._is_closed else 0.0
        if step is None:
            return
        if revised or self._pass is not None:
            with self._pausing_after_error():
                step = self._write(step, revised)
            if step is None:
                return
        if self._pass is None:
            has_more = self._catch_up.confirm(step, {step.jobs[job.id].seq for job in revised})
        else:
            self._pass.confirm(step)
            has_more = step.has_more or not step.stragglers
            if not (step.has_more or step.stragglers):
                self._pass = None
        if has_more:
            now, may_yield = time.monotonic(), not revised and self._pass is not None and not self._pass.has_holds
            self._due, self.is_caught_up = now + _YIELD if may_yield and now < self._yields_until else 0.0, False
        else:
            self._rest()

    def close(self) -> None:
        """See `Reconciler.close`. If it fails, the worker's catalog and holds end with the consumer."""
        session, connection = self._session, self._session.connection
        if session.is_open and not self._is_closed:
            with suppress(BrokerError), self._transaction() as changing:
                if not self._awaited and catalogs.version(connection, self._prefix) == self._version:
                    passes.advance(connection, self._prefix, self._catch_up.shares.values(), self._catch_up.position)
                catalogs.leave(connection, session.id)
                if passes.set_holds(connection, self._prefix, session.id, {}):
                    changing.apply_terms()
        self._is_closed, self._step, self._due = True, None, math.inf

    def _follow_workers(self) -> None:
        self.join()
        if self._is_closed:
            return
        session = self._session
        with session.read():
            version = catalogs.version(session.connection, self._prefix)
            if version == self._version:
                return
            plan = self._draft(version)
            is_alike = set(plan.workers.precedence.kinds) == set(self._roster.precedence.kinds)
            must_lock = not is_alike or plan.changed or plan.holds or passes.has_holds(session.connection, session.id)
        # A worker that is like the others changes no row, and all of them would queue for the lock.
        self._adopt(self._store_plan() if must_lock else plan)

    def _draft(self, version: str) -> _Plan:
        """Find the passes that the present workers require. `version` must be read first."""
        connection = self._session.connection
        workers, stored = self._catalogs.read(self._session, self._prefix), passes.read(connection, self._prefix)
        if self._session.id not in workers.catalogs:  # the others take it for dead
            return _Plan(version, workers, {}, stored, {}, {})
        last_seq = reading.last_seq(connection)
        standing = workers.precedence.standing(self._registration)
        rows = {name: passes.divide(workers, name, stored.get(name, {})) for name in self._tasks}
        shares = {name: passes.Share(workers, name, self._tasks[name], rows[name]) for name in standing.current}
        for name, share in shares.items():
            passes.begin(share, last_seq, is_disputed=name in standing.disputed)
            rows[name] |= share.rows
        holds = {name: hold for name, share in shares.items() if share.unfinished and (hold := share.hold())}
        return _Plan(version, workers, shares, stored, rows, holds)

    def _store_plan(self) -> _Plan:
        """Draft a plan under the lock, and store its passes and holds."""
        session, connection, prefix = self._session, self._session.connection, self._prefix
        with self._transaction() as changing:
            if not self._has_joined:
                catalogs.join(connection, prefix, session.id, self._registration)
            plan = self._draft(catalogs.version(connection, prefix))
            passes.store(connection, prefix, plan.stored, plan.changed)
            if passes.set_holds(connection, prefix, session.id, plan.holds):
                changing.apply_terms()
        return plan

    def _adopt(self, plan: _Plan) -> None:
        """Follow a plan that the tables agree with, and take up the passes that this worker leads."""
        session, prefix, workers, shares = self._session, self._prefix, plan.workers, plan.shares
        for name in sorted(plan.holds.keys() - self._awaited.keys()):
            if limit := shares[name].held_limit():
                _LOG.info("limit starts no job until the waiting jobs are in order task=%s limit=%s", name, limit)
        awaited = {name: share for name, share in shares.items() if share.unfinished}
        self._has_joined, self._version, self._roster, self._awaited = True, plan.version, workers, awaited
        served = Counter(queue for each in workers.registrations for queue in each.queues)
        self.fewest_workers = min((served[queue] for queue in self._registration.queues), default=1)
        led = {name: share for name, share in shares.items() if workers.leader(name, share.task) == session.id}
        unfinished = {name: share for name, share in led.items() if name in awaited}
        self._pass = PassScan(prefix, workers, unfinished) if unfinished else None
        self._catch_up.lead(workers, led, plan.stored | plan.rows)
        self._step, self.is_caught_up = None, False
        if self._due < math.inf:
            self._due = 0.0
        self._update_standing()

    def _read_step(self) -> ScanStep | None:
        """Return the next step of the pass, or else of the catch-up. None if this worker has neither."""
        connection, seen = self._session.connection, len(self._catch_up.seen)
        with self._session.read():
            if self._pass is not None:
                return self._pass.read(connection)
            if self._awaited:
                # A task has no row after an older backup was restored.
                rows = passes.read(connection, self._prefix)
                shares = (
                    passes.Share(self._roster, name, self._tasks[name], rows.get(name, {})) for name in self._awaited
                )
                self._awaited = {share.name: share for share in shares if share.unfinished}
            if not self._catch_up.shares and unpack_catalog(self._registration.catalog).is_complete:
                return None
            step = self._catch_up.read(connection)
        if len(self._catch_up.seen) > seen:
            self._update_standing()
        return step

    def _write(self, step: ScanStep, revised: Sequence[Message]) -> ScanStep | None:
        """Store a step, and return it with its stragglers. None: the workers have changed, so it may be outdated."""
        connection, prefix = self._session.connection, self._prefix
        with self._transaction(revised) as changing:
            if catalogs.version(connection, prefix) != self._version:
                return None
            skipped = revisions.store(self._session, changing, prefix, step.jobs, revised) if revised else []
            if self._pass is None:
                return step
            step = self._pass.with_skipped(step, skipped)
            passes.leave_out(connection, prefix, step.left_out)
            if step.has_more or step.stragglers:
                first_open = min(step.stragglers, default=step.position + 1)
                passes.advance(connection, prefix, self._pass.shares.values(), first_open - 1)
            else:
                passes.end(connection, prefix, self._roster, self._pass.shares.values(), step.position)
                changing.apply_terms()
        return step

    def _rest(self) -> None:
        self.is_caught_up = not self._awaited
        wait = _CHECK_EVERY if self.is_caught_up else _WAIT
        self._due = time.monotonic() + wait * (1 + len(self._roster.registrations) // _READERS)

    def _update_standing(self) -> None:
        standing = self._roster.precedence.standing(self._registration, self._catch_up.seen)
        if standing != self.standing:
            self.standing = standing

    @contextmanager
    def _pausing_after_error(self) -> Iterator[None]:
        try:
            yield
        except BrokerError:
            self._due = time.monotonic() + _AFTER_ERROR
            raise

    @contextmanager
    def _transaction(self, revised: Sequence[Message] = ()) -> Iterator[Transaction]:
        session = self._session
        with transaction(session, self._prefix, size=sum(1024 + len(job.body) for job in revised)) as changing:
            if revised:
                session.jobs.lock_flows(session.connection, None)
            passes.lock(session, self._prefix)
            yield changing
