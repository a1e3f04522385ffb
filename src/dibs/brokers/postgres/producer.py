"""Stores new jobs, and survives a lost connection by sending the same ids again."""

from __future__ import annotations

import time

from dibs.brokers.postgres import enqueueing
from dibs.brokers.postgres.database import Database
from dibs.brokers.postgres.errors import ConnectionLost
from dibs.brokers.postgres.session import PostgresSession
from dibs.brokers.postgres.shared_session import SharedSession
from dibs.brokers.sql.gate import parking
from dibs.brokers.sql.rows import NewJobs
from dibs.brokers.sql.transitions import Transaction, transaction
from dibs.errors import BrokerError, BrokerUnavailable, HandoverUncertain, JobExists

#: A call is one JSON value, which the server limits to 256 MiB.
BODY_BYTES = 128 * 1024 * 1024

#: Seconds between two attempts. The first one is repeated at once.
_FIRST_PAUSE, _LONGEST_PAUSE = 0.02, 0.5


class Producer:
    """Thread-safe."""

    def __init__(self, database: Database, shared: SharedSession) -> None:
        self._database = database
        self._shared = shared

    def send(self, jobs: NewJobs) -> None:
        """See `Broker.send`. If the server was reached before, it has `handover_timeout` to come back."""
        left = self._database.timeout
        deadline, pause, is_uncertain = time.monotonic() + left, 0.0, False
        while True:
            try:
                with self._shared.lend(left) as session:
                    self._store(session, jobs)
            except BrokerError as error:
                if is_uncertain and isinstance(error, JobExists) and set(error.ids) == set(jobs.ids):
                    return  # by the attempt whose answer was lost
                is_uncertain = is_uncertain or (isinstance(error, ConnectionLost) and error.is_uncertain)
                left = deadline - time.monotonic() - pause
                if left <= 0 or not isinstance(error, BrokerUnavailable) or not self._database.installation:
                    if is_uncertain and not isinstance(error, JobExists):
                        raise HandoverUncertain(
                            f"{error} The jobs may or may not be stored. Enqueue them again with the same ids.",
                            ids=jobs.ids,
                        ) from error
                    raise
            else:
                return
            time.sleep(pause)
            pause = min(max(2 * pause, _FIRST_PAUSE), _LONGEST_PAUSE)

    def _store(self, session: PostgresSession, jobs: NewJobs) -> None:
        database, connection = self._database, session.connection
        if jobs.plain or not parking.gated_ids(jobs.messages):
            call = enqueueing.encode(jobs, skew=database.clock.skew, queues=jobs.queues, notify=database.may_notify)
            answer = connection.execute(enqueueing.ENQUEUE, (call,))
            connection.commit()
            enqueueing.check(answer.fetchone()[0], jobs, database.location)
            return
        try:
            with transaction(session, is_enqueue=True) as changing:
                changing.add_queues(jobs.queues)
                changing.enqueue([jobs])
        except session.jobs.faults as fault:
            raise Transaction(connection, session.jobs).explain(fault, jobs, database.location) from fault
