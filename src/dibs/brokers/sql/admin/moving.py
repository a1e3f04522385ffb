"""The SQL broker as the source and the target of `dibs move`. `dibs.brokers.move_contract` states the contract.

The source marks a job as running, with a receipt that no worker makes. No claim, purge or recovery touches such a
job, and the mark outlasts a crash of the mover. The target stores the ids that have arrived in `dibs_moved`, in the
transaction that stores the jobs.
"""

import json
from collections import Counter
from collections.abc import Callable, Collection, Generator, Iterable, Sequence
from contextlib import ExitStack, closing
from functools import partial
from itertools import groupby, starmap
from typing import Any

from dibs.brokers.contract import Consumer, QueueInfo
from dibs.brokers.move_contract import BATCH, BATCH_BYTES, Arrivals, MoveItem, MoveState, apart, new_mark
from dibs.brokers.sql import rows
from dibs.brokers.sql.engine import Engine, Session
from dibs.brokers.sql.job_table import MOVING
from dibs.brokers.sql.transitions import Transaction, transaction
from dibs.brokers.sql.workers import CLAIM_BITS
from dibs.brokers.tables import journal, queries
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.schema import BODY
from dibs.brokers.tables.states import DEAD, DELAYED, PARKED, READY, RUNNING, WAITING
from dibs.errors import BrokerError, HandoverUncertain, UnknownQueue
from dibs.model.headers import JOURNAL
from dibs.model.message import Message
from dibs.text.commands import command

_STATES: dict[MoveState, int] = {"ready": READY, "delayed": DELAYED, "dead": DEAD}

#: Returns the `seq` and the size of the next jobs to move.
_Search = Callable[[Connection], list[tuple[int, int]]]

#: The start of a query for the jobs to move.
CANDIDATES = f"SELECT seq, {queries.BODY_SIZE} FROM dibs_jobs"  # noqa: S608 -- of constants
#: A flow that can still advance stays where it is, with all its jobs. Served by the primary keys.
IS_MOVABLE = """(headers IS NULL OR 0 = coalesce((
    SELECT unfinished + stalled FROM dibs_flows WHERE flow = (SELECT flow FROM dibs_members WHERE job = id)), 0))"""
#: The order of each state's index.
_ORDERS = {READY: "priority DESC, seq", DELAYED: "due, seq", PARKED: "due, seq", DEAD: "ended, seq"}
# Each is served by its state's index, in its order.
NEXT = {
    state: f"{CANDIDATES} WHERE state = {state} AND queue = ? AND {IS_MOVABLE} ORDER BY {order} LIMIT ?"
    for state, order in _ORDERS.items()
}
#: Parked and delayed jobs that are due count as ready.
NEXT_PARKED = f"{CANDIDATES} WHERE {WAITING['ready'][1]} AND queue = :queue AND {IS_MOVABLE} LIMIT {BATCH}"
NEXT_DUE = f"""
{CANDIDATES} WHERE {WAITING["ready"][2]} AND queue = :queue AND {IS_MOVABLE}
ORDER BY {_ORDERS[DELAYED]} LIMIT {BATCH}
"""
# Served by the index of the keys and positions.
_ORDERED = f"""
SELECT limit_key, position, job FROM dibs_order WHERE (limit_key, position) > (?, ?)
ORDER BY limit_key, position LIMIT {BATCH}
"""  # noqa: S608
# Served by the index of the ids.
PARKED_AMONG = f"""
SELECT id, queue, seq, {queries.BODY_SIZE} FROM dibs_jobs
WHERE id IN (SELECT value FROM json_each(?)) AND +state = {PARKED} AND {IS_MOVABLE}
"""  # noqa: S608
# Served by dibs_running: no worker has the id 0.
MARKED = f"""
SELECT {MOVING} FROM dibs_jobs
WHERE state = {RUNNING} AND receipt < {1 << CLAIM_BITS} AND (receipt, seq) > (?, ?)
ORDER BY receipt, seq LIMIT {BATCH}
"""  # noqa: S608
# Each is served by its state's index.
COUNT_STAYING: dict[str, MoveState] = {
    f"SELECT count(*) FROM dibs_jobs WHERE {condition} AND queue = :queue AND NOT {IS_MOVABLE}": state  # noqa: S608
    for state in _STATES
    for condition in ([f"state = {DEAD}"] if state == "dead" else WAITING[state])
}
# Served by dibs_flows_open.
ANY_OPEN_FLOW = "SELECT 1 FROM dibs_flows WHERE (unfinished > 0 OR stalled > 0) LIMIT 1"
_COUNT_MARKED = f"""
SELECT queue, receipt & 3, count(*) FROM dibs_jobs
WHERE state = {RUNNING} AND receipt < {1 << CLAIM_BITS} GROUP BY 1, 2
"""  # noqa: S608
_COUNT_RUNNING = f"""
SELECT queue, count(*) FROM dibs_jobs WHERE state = {RUNNING} AND receipt >= {1 << CLAIM_BITS} GROUP BY queue
"""  # noqa: S608

_CAME = "INSERT INTO dibs_moved (job) VALUES (?) ON CONFLICT DO NOTHING"
# Served by the index of the ids.
_TAKEN = f"SELECT task, enqueued, {BODY} FROM dibs_jobs WHERE id = ?"  # noqa: S608
_ARRIVED = "SELECT job FROM dibs_moved WHERE job IN (SELECT value FROM json_each(?))"
_FORGET = "DELETE FROM dibs_moved WHERE job IN (SELECT value FROM json_each(?))"


class SqlSource:
    """The jobs of one database, or of one namespace in it. See `MoveSource`.

    Args:
        engine: the database.
        count: `Broker.queues`.
        prefix: the namespace with its dot, or "".
    """

    def __init__(self, engine: Engine, count: Callable[[Collection[str]], list[QueueInfo]], *, prefix: str) -> None:
        self._engine = engine
        self._count = count
        self._prefix = prefix
        self._opened = ExitStack()
        self._recoverer: Consumer | None = None
        #: The `seq` of each job that is returned when the present pass ends.
        self._held: set[int] = set()
        self.mark = new_mark()

    @property
    def place(self) -> str:
        """The identity of the database."""
        with self._engine.session():  # opens it, or raises that it is missing
            return self._engine.identify()

    def begin(self) -> None:
        self._opened.enter_context(self._engine.lock_moves())

    def queues(self, names: Collection[str]) -> dict[str, dict[MoveState, int | None]]:
        """Return the counts of each queue. A job that a crashed mover marked counts in its earlier state."""
        infos = {info.name: info for info in self._count(names) if not names or info.name in names}
        for name in names:
            if name not in infos:
                raise UnknownQueue(
                    f"There is no queue {name!r} in {self._engine.location}. "
                    f"List the queues with: {command('queues')}"
                )
        found: dict[str, dict[MoveState, int | None]] = {
            name: {"ready": info.ready, "delayed": info.delayed, "dead": info.dead} for name, info in infos.items()
        }
        states: dict[int, MoveState] = {number: state for state, number in _STATES.items()}
        for stored, number, count in self._select(_COUNT_MARKED):
            queue = stored.removeprefix(self._prefix)
            if stored.startswith(self._prefix) and queue in found and number in states:
                found[queue][states[number]] = (found[queue][states[number]] or 0) + count
        return found

    def staying(self, names: Collection[str]) -> Counter[tuple[str, MoveState]]:
        """Count the jobs of open flows."""
        found = Counter[tuple[str, MoveState]]()
        for queue in self.queues(names) if self._select(ANY_OPEN_FLOW) else ():
            with self._engine.session() as session, session.read():
                wanted = {"queue": self._prefix + queue, "now": session.jobs.now()}
                for statement, state in COUNT_STAYING.items():
                    found[queue, state] += session.connection.execute(statement, wanted).fetchone()[0]
        return found

    def running(self, queues: Collection[str]) -> dict[str, int | None]:
        counted = dict(self._select(_COUNT_RUNNING))
        return {queue: counted.get(self._prefix + queue, 0) for queue in queues}

    def doubtful(self, queues: Collection[str]) -> Generator[list[MoveItem]]:
        """Yield the jobs that crashed movers have marked. They stay marked until they are deleted or returned."""
        stored = {self._prefix + queue for queue in queues}
        place = (-1, -1)
        try:
            while found := self._read_marked(place):
                place = (found[-1].receipt, found[-1].seq)
                pieces = [self._piece(row, is_doubtful=True) for row in found if row.queue in stored]
                for _, alike in groupby(pieces, key=lambda piece: piece.letter is None):
                    yield from apart(list(alike))
        finally:
            self._release()

    def take(self, queues: Sequence[str], state: MoveState) -> Generator[list[MoveItem]]:
        """Yield the jobs in that state, queue by queue, in the order in which they would be claimed.

        Ordered jobs come first, key by key. They all count as ready, so that none overtakes a delayed one.
        """
        if state == "ready" and self._select(_COUNT_RUNNING):
            self._take_over()
        try:
            for find in self._searches([self._prefix + queue for queue in queues], state):
                while pieces := self._mark_next(find):
                    self._held.update(piece.hold for piece in pieces)
                    yield from apart(pieces)
        finally:
            self._release()

    def let_go(self, pieces: Sequence[MoveItem]) -> list[str]:
        """Delete the jobs with their history, and return the ids of those that were cancelled meanwhile."""
        seqs = [piece.hold for piece in pieces]
        with self._engine.session() as session, transaction(session, self._prefix, size=len(seqs) * 512) as changing:
            count, cancelled = changing.delete_moved(seqs)
            if count != len(seqs):
                raise BrokerError(
                    f"Another program changed {len(seqs) - count} of {len(seqs)} jobs in {self._engine.location} "
                    "during the move. Compare the source and the target by hand."
                )
            session.connection.execute(_FORGET, (_ids(pieces),))  # left by a mover that crashed while bringing them
        self._held.difference_update(seqs)
        return cancelled

    def give_back(self, pieces: Sequence[MoveItem]) -> None:
        """Return the jobs when the pass ends. Otherwise the pass would meet them again."""
        self._held.update(piece.hold for piece in pieces)

    def leave_in_doubt(self, pieces: Sequence[MoveItem]) -> None:
        """Leave the jobs marked."""
        self._held.difference_update(piece.hold for piece in pieces)

    def close(self) -> None:
        """Let other movers in."""
        self._recoverer = None
        self._opened.close()

    def _read_marked(self, after: tuple[int, int]) -> list[rows.MovingRow]:
        """Return a batch of marked jobs, with times by this machine's clock."""
        with self._engine.session() as session, session.read():
            marked = starmap(rows.MovingRow, session.connection.execute(MARKED, after))
            return [rows.shift(row, -session.jobs.skew) for row in marked]

    def _take_over(self) -> None:
        """Requeue the jobs of dead workers, because no live worker may be left to do it.

        The consumer stays open, because an engine may have to watch a worker for a while to know that it is dead.
        """
        if self._recoverer is None:
            self._recoverer = self._opened.enter_context(closing(self._engine.consume((), prefix=self._prefix)))
        self._recoverer.receive(0)

    def _searches(self, stored: Sequence[str], state: MoveState) -> Generator[_Search]:
        """Yield the searches of a pass over these queues. Each is repeated until it finds nothing."""
        place: tuple[Any, ...] = ("", 0)
        while state == "ready" and (listed := self._select(_ORDERED, *place)):
            place = listed[-1][:2]
            yield partial(_find_among, ids=[job_id for *_, job_id in listed], queues=set(stored))
        for queue in stored:
            yield partial(_find_next, queue=queue, state=state, now=self._engine.now)

    def _mark_next(self, find: _Search) -> list[MoveItem]:
        marked: list[rows.MovingRow] = []
        with self._engine.session() as session:
            while not marked:  # where writers are concurrent, workers may claim a whole batch first
                with session.read():
                    found = find(session.connection)
                if not found:
                    break
                with transaction(session, self._prefix, size=len(found) * 256) as changing:
                    seqs = list(_fitting(find(session.connection)))
                    marked = changing.hold_for_move(seqs, self.mark)
        return [self._piece(row, is_doubtful=False) for row in marked]

    def _release(self) -> None:
        held, self._held = self._held, set()
        if not held:
            return
        with self._engine.session() as session, transaction(session, self._prefix, size=len(held) * 128) as changing:
            changing.return_from_move(held)

    def _piece(self, row: rows.MovingRow, *, is_doubtful: bool) -> MoveItem:
        queue = row.queue.removeprefix(self._prefix)
        return MoveItem(
            message=rows.to_message(row, queue),
            letter=rows.to_letter(row, queue) if rows.was_dead(row.receipt) else None,
            hold=row.seq,
            mark=row.receipt >> rows.STATE_BITS,
            is_doubtful=is_doubtful,
        )

    def _select(self, statement: str, *parameters: Any) -> list[tuple[Any, ...]]:
        with self._engine.session() as session, session.read():
            return session.connection.execute(statement, parameters).fetchall()


class SqlSink:
    """The database that receives the jobs. See `MoveSink`."""

    def __init__(self, engine: Engine, *, prefix: str) -> None:
        self._engine = engine
        self._prefix = prefix

    def is_at(self, place: str) -> bool:
        """Tell whether `place` is this database."""
        return place == self._engine.identify()

    def begin(self, mark: int) -> None:
        """Do nothing: a job and its proof are stored in one transaction."""

    def arrived(self, pieces: Sequence[MoveItem]) -> Arrivals:
        """Return the jobs that have a proof."""
        with self._engine.session() as session, session.read():
            found = session.connection.execute(_ARRIVED, (_ids(pieces),)).fetchall()
        return Arrivals(frozenset(job for (job,) in found), is_sure=True)

    def store(self, pieces: Sequence[MoveItem]) -> dict[str, str]:
        """Insert the jobs and their proofs in one transaction."""
        size = sum(len(piece.message.body) + 512 + sum(map(len, piece.journal)) for piece in pieces)
        with self._engine.session() as session:
            try:
                with transaction(session, self._prefix, size=size, is_enqueue=True) as changing:
                    changing.add_queues({self._prefix + piece.message.queue for piece in pieces})
                    refused = self._insert(session, changing, pieces)
                    session.connection.executemany(
                        _CAME, [(piece.id,) for piece in pieces if piece.id not in refused]
                    )
            except BrokerError as error:
                if session.is_uncertain(error):
                    raise HandoverUncertain(str(error), ids=[piece.id for piece in pieces]) from error
                raise
        return refused

    def forget(self, pieces: Sequence[MoveItem]) -> None:
        """Delete the proofs."""
        with self._engine.session() as session, session.write():
            session.connection.execute(_FORGET, (_ids(pieces),))

    def close(self) -> None:
        """Do nothing: the broker closes the connections."""

    def _insert(self, session: Session, changing: Transaction, pieces: Sequence[MoveItem]) -> dict[str, str]:
        """Insert jobs, and return why the others cannot be stored here, by id. A refused batch is split in two."""
        most = self._engine.capabilities.body_bytes
        if any(len(piece.message.body) > most for piece in pieces):
            why = f"Its body is larger than the {most} bytes that {self._engine.location} accepts."
        elif (fault := _try_insert(session, changing, pieces)) is None:
            return {}
        elif session.jobs.is_duplicate(fault):
            if len(pieces) == 1 and _is_same(session, pieces[0].message):
                return {}
            why = f"Its id is in use by another job in {self._engine.location}."
        else:
            why = f"A field has a wrong type or size: {fault}."
        if not (half := len(pieces) // 2):
            return {pieces[0].id: why}
        return self._insert(session, changing, pieces[:half]) | self._insert(session, changing, pieces[half:])


def _try_insert(session: Session, changing: Transaction, pieces: Sequence[MoveItem]) -> Exception | None:
    """Insert all jobs, or none and return the fault. The transaction can continue either way."""
    connection = session.connection
    connection.execute("SAVEPOINT arrivals").fetchall()  # an earlier fault must not be taken for one of these jobs
    try:
        changing.insert_arrivals([(piece.message, piece.letter) for piece in pieces])
        for piece in pieces:
            if JOURNAL in piece.message.headers:
                journal.add(connection, piece.id, piece.journal)
        connection.execute("RELEASE arrivals").fetchall()  # a driver may report a fault only when a result is read
    except session.jobs.faults as fault:
        connection.execute("ROLLBACK TO arrivals")
        connection.execute("RELEASE arrivals")
        return fault
    return None


def _is_same(session: Session, message: Message) -> bool:
    """Tell whether the job with this id is this message: it has arrived before, and may have run since."""
    if (row := session.connection.execute(_TAKEN, (message.id,)).fetchone()) is None:  # it was just deleted
        return False
    task, enqueued, body = row
    enqueued = enqueued and enqueued - session.jobs.skew
    return (
        task == message.task
        and _in_seconds(enqueued) == _in_seconds(message.enqueued)  # RabbitMQ keeps only whole seconds
        and body in (message.body, b"")  # a private job loses its body when it ends
    )


def _in_seconds(time: int | None) -> int | None:
    return None if time is None else time // 1000


def _find_among(connection: Connection, ids: Sequence[str], queues: Collection[str]) -> list[tuple[int, int]]:
    parked = connection.execute(PARKED_AMONG, (json.dumps(ids),)).fetchall()
    found = {job_id: (seq, size) for job_id, queue, seq, size in parked if queue in queues}
    return [found[job_id] for job_id in ids if job_id in found]


def _find_next(connection: Connection, queue: str, state: MoveState, now: Callable[[], int]) -> list[tuple[int, int]]:
    found = connection.execute(NEXT[_STATES[state]], (queue, BATCH)).fetchall()
    if found or state == "dead":
        return found
    if state == "delayed":
        return connection.execute(NEXT[PARKED], (queue, BATCH)).fetchall()
    wanted = {"queue": queue, "now": now()}
    return connection.execute(NEXT_DUE, wanted).fetchall() or connection.execute(NEXT_PARKED, wanted).fetchall()


def _fitting(found: Iterable[tuple[int, int]]) -> Generator[int]:
    """Yield the `seq` of as many jobs as fit into a batch."""
    total = 0
    for seq, size in found:
        total += size
        if total > BATCH_BYTES and total > size:
            return
        yield seq


def _ids(pieces: Sequence[MoveItem]) -> str:
    return json.dumps([piece.id for piece in pieces])
