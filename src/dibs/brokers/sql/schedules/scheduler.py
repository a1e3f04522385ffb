"""A worker's share in running the schedules. There is no leader: a tick and its job are one write transaction."""

import itertools
import logging
import math
import time
from collections.abc import Collection
from contextlib import nullcontext, suppress

import msgspec

from dibs.brokers import schedules
from dibs.brokers.sql import registrations
from dibs.brokers.sql.engine import WorkerSession
from dibs.brokers.sql.schedules.schedule_table import ScheduleTable, lock_name
from dibs.brokers.sql.transitions import Transaction, transaction
from dibs.brokers.tables import queries, tags
from dibs.errors import BrokerBusy, BrokerError
from dibs.ledger.job_info import JobInfo
from dibs.model.checkpoints import count_saves
from dibs.model.headers import SCHEDULE
from dibs.model.message import Message
from dibs.schedules.records import Record
from dibs.schedules.registrations import Registration

_LOG = logging.getLogger("dibs.worker")

#: Seconds between two checks for other processes' changes. The first tick after a `put` can be this late.
_POLL = 0.9
#: Schedules per transaction, which then takes about 20 ms.
_BATCH = 200
#: On a distant server each tick takes round trips. So a transaction also ends after this many seconds, between parts
#: of this many schedules.
_LONGEST, _PART = 0.5, 20
#: Seconds until the next attempt, while another transaction changes the schedules.
_BUSY = 0.05
#: About this many workers read the list of workers in each poll. One is enough to store what a change means.
_READERS = 8

# Served by dibs_schedules_wake and dibs_schedules_rewind. The last id also reveals a worker that came and went.
PEEK = """
SELECT (SELECT min(wake) FROM dibs_schedules WHERE namespace = ?1),
       (SELECT max(rewind) FROM dibs_schedules WHERE namespace = ?1),
       CASE WHEN ?2 = 1 AND EXISTS (SELECT 1 FROM dibs_schedules WHERE namespace = ?1) THEN
           (SELECT group_concat(id || ':' || (namespace IS ?1 AND schedules NOTNULL))
            FROM dibs_workers LEFT JOIN dibs_catalogs ON worker = id)
           || '/' || (SELECT seq FROM sqlite_sequence WHERE name = 'dibs_workers') END
"""
# Both are served by the index of the ids.
HEADERS_OF = "SELECT headers FROM dibs_jobs WHERE id = ?1"
QUEUE_OF = "SELECT queue FROM dibs_jobs WHERE id = ?1"


class SqlScheduler:
    """See `Scheduler`. It uses the session and the row of its consumer."""

    def __init__(self, session: WorkerSession, member: Registration, *, prefix: str) -> None:
        self.is_caught_up = False
        #: When the next schedule is due according to the last `poll`, in ms since 1970. Infinite if none is.
        self.next_tick = math.inf
        self._session = session
        self._connection = session.connection
        self._jobs = session.jobs
        self._registration = msgspec.structs.replace(member, started=member.started + session.jobs.skew)
        self._worker = session.id
        self._prefix = prefix
        self._has_joined = False
        # A worker's schedules never change, so they need no revision.
        self._known = registrations.KnownRegistrations("schedules IS NOT NULL", revision="0", schedules="schedules")
        self._registrations: list[Registration] = []
        #: The ids of the workers that the declared schedules were last compared with.
        self._worker_ids: str | None = None
        self._polls = 0
        #: The ids of the jobs that the last step has tried to store.
        self._tried_ids: list[str] = []
        #: The schedules whose ticks got no lock, each with the monotonic time of its next attempt.
        self._blocked: dict[str, float] = {}
        #: The jobs of the step that is under way.
        self._ticking: _Jobs | None = None
        self._has_only_blocked = False

    def poll(self) -> float:
        """Handle one batch of due schedules, and return the seconds until the next call."""
        self._polls += 1
        is_reader = (self._polls + self._worker) % (1 + len(self._registrations) // _READERS) == 0
        wake, worker_ids = self._peek(reads_workers=is_reader)
        if not self._has_joined or wake <= self._jobs.now() or worker_ids != self._worker_ids:
            if not self._try_step():
                return _BUSY
            wake, _ = self._peek(reads_workers=False)
        now, self.next_tick = self._jobs.now(), wake - self._jobs.skew
        self.is_caught_up = wake > min(now, self._registration.started)
        if self._has_only_blocked and wake <= now:
            return _POLL / 4
        return max(0.0, min(_POLL, (wake - now) / 1000))

    def close(self) -> None:
        """Withdraw the worker's declarations. If that fails, they end with the consumer."""
        if self._has_joined and self._registration.declared:
            with suppress(BrokerError), self._session.write():
                registrations.leave_schedules(self._connection, self._worker)
        self._has_joined = False

    def _peek(self, *, reads_workers: bool = True) -> tuple[float, str | None]:
        """Return when the next schedule is due, and a text that changes with the workers if there are schedules."""
        with self._session.read():
            wake, rewind, worker_ids = self._connection.execute(PEEK, (self._prefix, int(reads_workers))).fetchone()
        if not reads_workers:
            worker_ids = self._worker_ids
        return 0 if (rewind or 0) > self._jobs.now() else math.inf if wake is None else wake, worker_ids

    def _try_step(self) -> bool:
        """Call `_step`. It also returns False if another namespace has stored a job of the same id meanwhile.

        Each namespace has its own lock, so both can find an id free. The next step sees it, and chooses another.
        """
        earlier, self._tried_ids, self._ticking = self._tried_ids, [], None
        try:
            return self._step()
        except BrokerBusy as error:
            if not self._set_aside(error):
                raise
            return False
        except BrokerError as error:
            if not self._jobs.is_duplicate(error) or self._tried_ids == earlier:  # a repeat has another cause
                raise
            return False

    def _set_aside(self, error: BrokerBusy) -> bool:
        """Let the other schedules go on without the one whose job has got no lock. False: there is none."""
        if self._ticking is None or (name := self._ticking.schedule) is None:
            return False
        if name not in self._blocked:
            _LOG.warning("A tick waits for a lock that another client holds. schedule=%r error=%s", name, error)
        self._blocked[name] = time.monotonic() + _POLL
        return True

    def _choose(self, table: ScheduleTable, now: int) -> list[Record]:
        """Return the due schedules, without those that are set aside."""
        due = table.due(now, _BATCH + len(self._blocked))
        self._blocked = {each.name: self._blocked[each.name] for each in due if each.name in self._blocked}
        chosen = [each for each in due if self._blocked.get(each.name, 0.0) <= time.monotonic()]
        self._has_only_blocked = bool(due) and not chosen
        return chosen

    def _step(self) -> bool:
        """Follow the workers and enqueue due ticks. False: another transaction is changing the schedules."""
        with transaction(self._session, self._prefix, size=_BATCH * 256) as changing:
            if not self._jobs.try_lock(self._connection, lock_name(self._prefix)):
                return False
            if not self._has_joined:
                registrations.join_schedules(self._connection, self._prefix, self._worker, self._registration)
            table, now, (_, worker_ids) = (
                ScheduleTable(self._connection, self._prefix),
                self._jobs.now(),
                self._peek(),
            )
            if not self._has_joined or worker_ids != self._worker_ids:
                self._registrations = list(self._known.read(self._session, self._prefix).values())
                schedules.follow_registrations(table, table.all(only_declared=True), self._registrations, now)
            due, deadline = self._choose(table, now), time.monotonic() + _LONGEST
            jobs = self._ticking = _Jobs(self._session, changing, self._prefix)
            self._tried_ids = jobs.ids
            with self._session.waiting_briefly() if due and self._blocked else nullcontext():
                for first in range(0, len(due), _PART):
                    schedules.tick(table, jobs, due[first : first + _PART], self._registrations, now)
                    if time.monotonic() > deadline:
                        break
            if due:  # a tick whose job has started must not be undone, and enqueued again
                self._jobs.gate.make_durable(self._connection)
        self._has_joined, self._worker_ids = True, worker_ids
        return True


class _Jobs:
    """The jobs of ticks, inside the transaction of a schedule."""

    def __init__(self, session: WorkerSession, changing: Transaction, prefix: str) -> None:
        self._connection = session.connection
        self._jobs = session.jobs
        self._changing = changing
        self._prefix = prefix
        #: The ids that `enqueue` has chosen.
        self.ids: list[str] = []
        #: The schedule of the last of them.
        self.schedule: str | None = None

    def find_jobs(self, ids: Collection[str]) -> dict[str, JobInfo]:
        found = queries.find(self._connection, ids, prefix=self._prefix, now=self._jobs.now())
        return {job.id: job for job in found}

    def count_saves(self, job_id: str) -> int:
        row = self._connection.execute(HEADERS_OF, (job_id,)).fetchone()
        return 0 if row is None else count_saves(tags.read_headers(row[0]))

    def enqueue(self, job: Message) -> str | None:
        """See `Jobs.enqueue`. Ids are unique per database, so one that another namespace uses gets a number."""
        queue, job_id = self._prefix + job.queue, job.id
        for number in itertools.count(2):
            if (taken := self._connection.execute(QUEUE_OF, (job_id,)).fetchone()) is None:
                break
            if taken == (queue,):
                return job_id
            job_id = f"{job.id}.{number}"
        self.ids.append(job_id)
        self.schedule = job.headers.get(SCHEDULE)
        # The schedule has the broker's times, and a message has this machine's.
        times = {name: at - self._jobs.skew for name in ("enqueued", "due", "expires") if (at := getattr(job, name))}
        return None if self._changing.insert_tick(msgspec.structs.replace(job, id=job_id, **times)) else job_id
