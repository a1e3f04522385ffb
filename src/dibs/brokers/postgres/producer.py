"""Stores new jobs. Concurrent sends share a round trip and a commit, and a lost connection costs no job.

If the answer to a commit is lost, the same ids are sent again. The server then either stores or refuses them.
"""

from __future__ import annotations

import copy
import json
import threading
import time
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from dibs.brokers.postgres import enqueueing, errors, timeouts
from dibs.brokers.postgres.connection import PostgresConnection
from dibs.brokers.postgres.database import Database
from dibs.brokers.postgres.shared_session import SharedSession
from dibs.brokers.sql.rows import NewJobs
from dibs.brokers.sql.transitions import Transaction, transaction
from dibs.errors import BrokerBusy, BrokerError, HandoverUncertain, JobExists
from dibs.model.names import REMEMBERED_QUEUES
from dibs.system.forks import PerProcess

#: A job is sent in one JSON value, which the server limits to 256 MiB.
BODY_BYTES = 128 * 1024 * 1024

#: Seconds before each attempt after the second.
_PAUSE = 0.1
# Served by the index of the ids.
_ENQUEUED = "SELECT id, enqueued FROM dibs_jobs WHERE id IN (SELECT value FROM json_each(?))"


class _Call:
    """A send that any thread may pass to the server."""

    __slots__ = ("_signal", "answer", "jobs", "skew")

    def __init__(self, jobs: NewJobs) -> None:
        self.jobs = jobs
        self.answer: str | Exception | None = None
        #: What was added to the jobs' times.
        self.skew = 0
        self._signal = threading.Lock()
        self._signal.acquire()

    def wait(self, timeout: float) -> bool:
        """Wait for `wake`. Return False after the timeout."""
        return self._signal.acquire(timeout=max(0, timeout))

    def wake(self) -> None:
        """End the current or the next `wait`."""
        with suppress(RuntimeError):  # it was already woken
            self._signal.release()


class _Line:
    """The calls of one process that have not been sent. The thread that has the turn sends all of them."""

    def __init__(self) -> None:
        self.waiting: deque[_Call] = deque()
        self._turn = threading.RLock()

    @contextmanager
    def wait(self, call: _Call, deadline: float) -> Iterator[None]:
        """Enter the block when this thread has the turn, when the call has its answer, or at the deadline."""
        self.waiting.append(call)
        while not (has_turn := self._turn.acquire(blocking=False)):
            if not call.wait(deadline - time.monotonic()) or call.answer is not None:
                break
        try:
            yield
        finally:
            if has_turn:
                self._turn.release()
                for other in self.waiting.copy():
                    other.wake()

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
        self._line = PerProcess(_Line)
        #: The queues that exist, by the schema's id. Queues are never deleted.
        self._queues: dict[str, set[str]] = {}

    def send(self, jobs: NewJobs) -> None:
        """See `Broker.send`. The server has `handover_timeout` to come back."""
        left, pause = self._database.timeout, 0.0
        deadline = time.monotonic() + left
        unanswered: list[_Call] = []
        store = self._store_together if enqueueing.is_one_statement(jobs) else self._store_alone
        while True:
            call = _Call(jobs)
            try:
                store(call, left)
            except BrokerError as error:
                if isinstance(error, errors.ConnectionLost) and error.is_uncertain:
                    unanswered.append(call)
                left = deadline - time.monotonic() - pause
                # The server is busy before the deadline if this transaction has lost a deadlock.
                if left <= 0 or not (isinstance(error, BrokerBusy) or self._database.is_outage(error)):
                    if not unanswered:
                        raise
                    self._resolve(error, unanswered)
                    return
            else:
                return
            time.sleep(pause)
            pause = _PAUSE

    def _store_together(self, call: _Call, timeout: float) -> None:
        deadline, line = time.monotonic() + timeout, self._line.get()
        try:
            with line.wait(call, deadline):
                if call.answer is None:
                    with self._shared.lend(max(0, deadline - time.monotonic())) as session:
                        self._send_all(session.connection, line.waiting)
        except BaseException as error:
            # If another thread has taken the call, that thread's answer counts.
            if line.withdraw(call) or not isinstance(error, BrokerError):
                raise
        if call.answer is None:
            raise errors.lost(self._database.location, "the server has not answered in time", is_uncertain=True)
        if isinstance(call.answer, Exception):
            raise call.answer
        enqueueing.check(call.answer, call.jobs, self._database.location)

    def _send_all(self, connection: PostgresConnection, waiting: deque[_Call]) -> None:
        """Give each waiting call its answer. A taken id refuses only its own call."""
        skew, may_notify, sent = self._database.clock.skew, self._database.may_notify, []
        known = self._queues.setdefault(connection.installation, set())
        if len(known) > REMEMBERED_QUEUES:
            known.clear()
        try:
            with connection.transaction(), suppress(IndexError):
                while call := waiting.popleft():
                    call.skew, new = skew, call.jobs.queues - known
                    try:
                        text = enqueueing.encode(call.jobs, skew=skew, queues=new, notify=may_notify)
                    except Exception as error:  # noqa: BLE001 -- the call's own thread raises it
                        call.answer = error
                        call.wake()
                    else:
                        connection.timeout += timeouts.seconds_for(len(call.jobs.members))
                        sent.append((call, connection.execute(enqueueing.ENQUEUE, (text,))))
        except BrokerError as error:
            for call, _ in sent:
                call.answer = error if len(sent) == 1 else copy.copy(error)
        else:
            for call, cursor in sent:
                (call.answer,) = cursor.fetchone()
                if call.answer == "{}":  # a refused call creates no queue
                    known |= call.jobs.queues
        finally:
            for call, _ in sent:
                call.wake()

    def _store_alone(self, call: _Call, timeout: float) -> None:
        jobs = call.jobs
        with self._shared.lend(timeout) as session:
            call.skew = self._database.clock.skew
            try:
                with transaction(session, is_enqueue=True) as changing:
                    session.connection.timeout += timeouts.extend(session.connection, len(jobs.messages))
                    changing.add_queues(jobs.queues)
                    changing.enqueue([jobs])
            except session.jobs.faults as fault:
                refusal = Transaction(session.connection, session.jobs).explain(fault, jobs, self._database.location)
                raise refusal from fault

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
