"""Stores new jobs. Concurrent sends share a round trip and a commit, and a lost connection costs no job.

Those with keys take turns of their own, and share the round trips of one transaction. If the server refuses a job
there, each send tries alone.

If the answer to a commit is lost, the same ids are sent again. The server then either stores or refuses them.

A send waits only briefly for a lock on the shared connection. It then tries without the other sends, and then waits
on a separate connection. A process opens one such connection at most, so further sends keep trying.
"""

import copy
import json
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from typing import cast

from dibs.brokers.postgres import enqueueing, errors, fast_path, timeouts
from dibs.brokers.postgres.database import Database
from dibs.brokers.postgres.libpq.connection import PostgresConnection, PostgresCursor
from dibs.brokers.postgres.session import ADMIT, PostgresSession
from dibs.brokers.postgres.shared_session import SharedSession
from dibs.brokers.sql.rows import NewJobs
from dibs.brokers.sql.transitions import Transaction, transaction
from dibs.errors import BrokerBusy, BrokerError, BrokerUnavailable, HandoverUncertain, JobExists
from dibs.model.names import REMEMBERED_QUEUES
from dibs.process.deadlines import remaining
from dibs.process.interruptions import ensuring
from dibs.system.blocking import is_held, release_if_held
from dibs.system.forks import PerProcess

#: A job may be sent in one JSON value, which the server limits to 256 MiB.
BODY_BYTES = 128 * 1024 * 1024

#: Seconds before each attempt after the second. They double up to the limit while a lock is taken.
_PAUSE, _LONGEST_PAUSE = 0.1, 1.0
#: Seconds after which a waiting thread checks by itself. The thread that should wake it may have been interrupted.
_POLL_EVERY = 0.1
#: A flow with more would keep the shared connection from the other threads for too long.
_MANY_MEMBERS = 15_000
#: A send with keys shares a transaction only below this size.
_SHARED_BYTES = 1024 * 1024
#: The answer for a send whose shared transaction was refused.
_TRY_ALONE = "alone"
#: Seconds that a send waits for a lock on the shared connection: at first, when the holder may only be committing
#: slowly, and after such a wait has failed.
_LOCK_TIMEOUT, _REPEATED_LOCK_TIMEOUT = 1.0, 0.05
#: A job that is kept for fewer seconds may be done and deleted when a repetition arrives, and would run twice.
_BRIEFLY = 60.0
#: Parsing and planning them would take a tenth of the time of an enqueue.
FREQUENT = (fast_path.ONE, ADMIT)
# The default method, pglz, would take most of the time of a large job. Readers get the same bytes either way.
_PREFER_LZ4 = "SELECT dibs_prefer_compression('lz4')"
#: The server compresses rows from about this size.
_COMPRESSED_BYTES = 2000
# Served by the index of the ids.
_ENQUEUED = "SELECT id, enqueued FROM dibs_jobs WHERE id IN (SELECT value FROM json_each(?))"


class _Call:
    """A send that any thread may pass to the server."""

    __slots__ = ("_signal", "answer", "jobs", "lock_timeout", "skew")

    def __init__(self, jobs: NewJobs, lock_timeout: float) -> None:
        self.jobs = jobs
        self.lock_timeout = lock_timeout
        self.answer: str | dict[str, str] | Exception | None = None
        #: What was added to the jobs' times.
        self.skew = 0
        self._signal = threading.Lock()
        self._signal.acquire()

    def wait(self, timeout: float) -> None:
        """Wait for `wake`, or until the timeout."""
        self._signal.acquire(timeout=timeout)

    def wake(self) -> None:
        """End the current or the next `wait`."""
        try:
            self._signal.release()
        except RuntimeError:
            return  # it was already woken


class _WaitQueue:
    """The calls of one process that have not been sent. The thread that has the turn sends all of them."""

    def __init__(self) -> None:
        self.waiting: deque[_Call] = deque()
        self.turn = threading.RLock()

    def wait(self, call: _Call, deadline: float) -> None:
        """Return when this thread has the turn, when the call has its answer, or at the deadline."""
        self.waiting.append(call)
        while call.answer is None and not self.turn.acquire(blocking=False):
            if (left := deadline - time.monotonic()) <= 0:
                return
            call.wait(min(left, _POLL_EVERY))

    def leave(self, call: _Call) -> None:
        """Remove a call, and pass the turn on if this thread has it."""
        if call.answer is None:
            self.withdraw(call)
        if is_held(self.turn):
            self.turn.release()
            for other in self.waiting.copy():
                other.wake()

    def take(self) -> Iterator[_Call]:
        """Remove and yield the waiting calls."""
        while self.waiting:
            try:
                yield self.waiting.popleft()
            except IndexError:  # the last one has just left
                return

    def withdraw(self, call: _Call) -> bool:
        """Remove a call. Return False if a thread has taken it."""
        try:
            self.waiting.remove(call)
        except ValueError:
            return False
        return True


class Producer:
    """Thread-safe."""

    def __init__(self, database: Database, shared: SharedSession) -> None:
        self._database = database
        self._shared = shared
        self._commit_timeout = timeouts.to_setting(database.timeout)
        self._plain, self._keyed = PerProcess(_WaitQueue), PerProcess(_WaitQueue)
        #: Held by the thread that has the separate connection.
        self._separate_turn = PerProcess(threading.RLock)
        #: The queues that exist, by the schema's id. Queues are never deleted.
        self._queues: dict[str, set[str]] = {}

    def send(self, jobs: NewJobs) -> None:
        """See `Broker.send`. The server has `handover_timeout` to come back."""
        left, pause = remaining(self._database.timeout), 0.0
        deadline = time.monotonic() + left
        unanswered: list[_Call] = []
        ways: list[Callable[[_Call, float], None]] = [self._store_alone, self._store_separately]
        if len(jobs.members) > _MANY_MEMBERS:
            ways = [self._store_separately]
        elif enqueueing.is_one_statement(jobs):
            if not is_held(self._plain.get().turn):  # as in a signal handler
                ways.insert(0, self._store_plain)
        elif jobs.size < _SHARED_BYTES and not (jobs.fast_rows or jobs.members or self._is_interrupting()):
            ways.insert(0, self._store_keyed)
        way = 0
        while True:
            call = _Call(jobs, _REPEATED_LOCK_TIMEOUT if way else min(left, _LOCK_TIMEOUT))
            try:
                ways[way](call, left)
            except BrokerError as error:
                if isinstance(error, errors.ConnectionLost) and error.is_uncertain:
                    unanswered.append(call)
                left = deadline - time.monotonic() - pause
                # The server is busy before the deadline if a brief wait for a lock has ended, or in a deadlock.
                way = min(way + 1, len(ways) - 1) if isinstance(error, BrokerBusy) else 0
                if left <= 0 or not (isinstance(error, BrokerBusy) or self._database.is_outage(error)):
                    if not unanswered:
                        raise
                    self._resolve(error, unanswered)
                    return
            else:
                return
            time.sleep(pause)
            pause = min(max(_PAUSE, 2 * pause), _LONGEST_PAUSE) if way else _PAUSE

    def _is_interrupting(self) -> bool:
        return is_held(self._keyed.get().turn) or self._shared.is_lent_here()

    def _store_plain(self, call: _Call, timeout: float) -> None:
        answer = self._share(call, time.monotonic() + timeout, self._plain.get(), self._send_plain)
        enqueueing.check(cast("str", answer), call.jobs, self._database.location)

    def _store_keyed(self, call: _Call, timeout: float) -> None:
        deadline = time.monotonic() + timeout
        answer = self._share(call, deadline, self._keyed.get(), self._send_keyed)
        if isinstance(answer, dict):
            call.jobs.merged = answer
        else:
            self._store_alone(call, max(0, deadline - time.monotonic()))

    def _share(
        self, call: _Call, deadline: float, senders: _WaitQueue, send: Callable[[PostgresSession, _WaitQueue], None]
    ) -> str | dict[str, str]:
        """Return the call's answer. The thread that has the turn calls `send`, which answers all waiting calls."""
        try:
            try:
                senders.wait(call, deadline)
                if call.answer is None:
                    with self._shared.lend(max(0, deadline - time.monotonic())) as session:
                        send(session, senders)
            except BrokerError:
                if senders.withdraw(call):  # otherwise another thread has taken it, and that thread's answer counts
                    raise
            finally:
                senders.leave(call)
        except BaseException:
            senders.leave(call)  # the first call may have been interrupted
            raise
        if call.answer is None:  # the thread that took it is still waiting, or was interrupted
            raise errors.lost(self._database.location, "the server has not answered in time", is_uncertain=True)
        if isinstance(call.answer, Exception):
            raise call.answer
        return call.answer

    def _send_plain(self, session: PostgresSession, senders: _WaitQueue) -> None:
        """Send one statement for each call. A taken id refuses only its own call."""
        connection, sent = session.connection, []
        connection.repeats_commits = True
        known = self._queues.setdefault(connection.installation, set())
        if len(known) > REMEMBERED_QUEUES:
            known.clear()
        try:
            for call in senders.take():
                try:
                    sent.append((call, self._queue(connection, call, call.jobs.queues - known)))
                except Exception as error:  # noqa: BLE001 -- the call's own thread raises it
                    call.answer = error
                    call.wake()
            connection.commit()
        except BrokerError as error:
            for call, _ in sent:
                call.answer = error if len(sent) == 1 else copy.copy(error)
        else:
            for call, cursor in sent:
                call.answer = cursor.fetchone()[0]
                if call.answer == "{}":  # a refused call creates no queue
                    known |= call.jobs.queues
        finally:
            for call, _ in sent:
                call.wake()

    def _queue(self, connection: PostgresConnection, call: _Call, new_queues: set[str]) -> PostgresCursor:
        """Queue the statement that stores a call's jobs."""
        jobs, notify = call.jobs, self._database.may_notify
        skew = call.skew = self._database.clock.skew
        encoded = fast_path.to_call(jobs, skew=skew, is_new_queue=bool(new_queues), notify=notify)
        if encoded is None:
            encoded = enqueueing.ENQUEUE, (enqueueing.encode(jobs, skew=skew, queues=new_queues, notify=notify),)
            connection.timeout += timeouts.seconds_for(len(jobs.members))
        if jobs.size > _COMPRESSED_BYTES:
            connection.execute(_PREFER_LZ4)
        connection.repeats_commits = connection.repeats_commits and _is_repeatable(jobs)
        statement, arguments = encoded
        return connection.execute(
            statement, (*arguments, self._commit_timeout, timeouts.to_setting(call.lock_timeout))
        )

    def _send_keyed(self, session: PostgresSession, senders: _WaitQueue) -> None:
        """Store all calls in one transaction, which locks their keys at once and in order."""
        if not (calls := list(senders.take())):
            return
        changing = Transaction(session.connection, session.jobs)
        try:
            with session.write():
                self._begin(session, changing, calls, is_separate=False)
                merged = changing.enqueue_together([call.jobs for call in calls])
        except BrokerError as error:
            if len(calls) > 1:
                is_passing = isinstance(error, BrokerBusy | BrokerUnavailable)
                for call in calls:
                    call.answer = copy.copy(error) if is_passing else _TRY_ALONE
            elif isinstance(error, session.jobs.faults):
                calls[0].answer = changing.explain(error, calls[0].jobs, self._database.location)
            else:
                calls[0].answer = error
        else:
            for call, own in zip(calls, merged, strict=True):
                call.answer = own
            session.notify(changing.changes)
        finally:
            for call in calls:
                call.wake()

    def _store_alone(self, call: _Call, timeout: float, *, is_separate: bool = False) -> None:
        with self._shared.lend(timeout, is_separate=is_separate) as session:
            try:
                with transaction(session, is_enqueue=True) as changing:
                    self._begin(session, changing, [call], is_separate=is_separate)
                    changing.enqueue([call.jobs])
            except session.jobs.faults as fault:
                explain = Transaction(session.connection, session.jobs).explain
                raise explain(fault, call.jobs, self._database.location) from fault

    def _begin(
        self, session: PostgresSession, changing: Transaction, calls: list[_Call], *, is_separate: bool
    ) -> None:
        """Queue the first statements of a transaction that stores these calls."""
        connection, sends = session.connection, [call.jobs for call in calls]
        for call in calls:
            call.skew = self._database.clock.skew
        connection.repeats_commits = all(map(_is_repeatable, sends))
        if not is_separate:
            timeouts.limit_waits(connection, min(call.lock_timeout for call in calls))
        connection.timeout += timeouts.extend(connection, sum(len(jobs.messages) for jobs in sends))
        if any(jobs.size > _COMPRESSED_BYTES for jobs in sends):
            connection.execute(_PREFER_LZ4)
        changing.add_queues({queue for jobs in sends for queue in jobs.queues})

    def _store_separately(self, call: _Call, timeout: float) -> None:
        separate_turn = self._separate_turn.get()
        with ensuring(partial(release_if_held, separate_turn)):
            self._store_alone(call, timeout, is_separate=separate_turn.acquire(blocking=False))

    def _resolve(self, error: BrokerError, unanswered: list[_Call]) -> None:
        """Return if the last attempt failed only because an unanswered one has stored the jobs. Otherwise raise."""
        jobs = unanswered[0].jobs
        if isinstance(error, JobExists):
            own = {
                (job.id, job.enqueued and job.enqueued + call.skew) for call in unanswered for job in jobs.messages
            }
            try:
                with self._shared.lend() as session:
                    found = session.connection.execute(_ENQUEUED, (json.dumps(error.ids),)).fetchall()
            except BrokerError as failure:
                error = failure
            else:
                if own.issuperset(found) and len(set(jobs.ids)) == len(jobs.ids):
                    return
                raise error
        raise HandoverUncertain(
            f"The jobs may or may not be stored in {self._database.location}, because the answer to their commit was "
            f"lost. Enqueue them again with the same ids. The last attempt failed with: {error}",
            ids=jobs.ids,
        ) from error


def _is_repeatable(jobs: NewJobs) -> bool:
    return all(message.keep >= _BRIEFLY for message in jobs.messages)
