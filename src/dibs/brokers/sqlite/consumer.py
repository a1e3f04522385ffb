"""What a supervisor holds: its line to its queues, one connection and one membership among the workers."""

from __future__ import annotations

import functools
import json
import os
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

import msgspec

from dibs.brokers.sqlite import cancels, claims
from dibs.brokers.sqlite.depths import Depths
from dibs.brokers.sqlite.errors import DiskFull
from dibs.brokers.sqlite.gate import merges, numbers, parking
from dibs.brokers.sqlite.gate.claimer import Claimer
from dibs.brokers.sqlite.liveness import CLAIM_BITS, Membership, receipts_of, snapshot_path
from dibs.brokers.sqlite.notifier import SLOTS, IdleWorkers, queue_mask
from dibs.brokers.sqlite.results import Waiters
from dibs.brokers.sqlite.schedule_table import ScheduleTable
from dibs.brokers.sqlite.scheduler import SqliteScheduler
from dibs.brokers.sqlite.shortage import Shortage, shorten, without_result
from dibs.brokers.sqlite.space import deleting, shrinking
from dibs.brokers.sqlite.store import Store
from dibs.brokers.tables import pruning, tags
from dibs.errors import BrokerBusy, BrokerError, DibsError, ReceiptLost
from dibs.ledger.job_info import Note
from dibs.ledger.snapshot import WorkerInfo
from dibs.model.keys import KEYS
from dibs.model.message import Delivery, now_ms
from dibs.outcome import ERROR_BYTES, Dead, Done, Outcome, Released, RetryIn
from dibs.schedules.members import Member

#: Seconds between looks for jobs whose sender woke nobody: it died first, or is no dibs.
_LOOK_EVERY = 1.0
#: Seconds that a claim or a settle waits for other writers. Its owner tries again and loses nothing; it must not keep
#: him from his signals, his executors and his clock for long. More than one waits for a line that is stuck.
_TIMEOUT = 2.0
#: How many due jobs a claim makes ready, which takes 1 ms; the next claim goes on with it. A million that are due
#: together, made ready at once, would hold up every writer for more than a second.
_PROMOTED_AT_ONCE = 1000
#: Outcomes behind which a job is ready again, or will be.
_RETURNING = (RetryIn, Released)
#: Outcomes that store an error.
_FAILED = (RetryIn, Dead)
#: How many jobs are forgotten at once, which takes a few ms, and seconds between.
_PRUNED_AT_ONCE, _PRUNE_EVERY = 500, 1.0
#: A worker that waits for jobs rests so many times as long as that took, and goes on.
_PRUNE_REST = 4
#: Rows of `dibs_tags` that are checked for orphans at once, which takes about a millisecond, and seconds between.
_SWEPT_AT_ONCE, _SWEEP_EVERY = 2000, 5.0
#: Seconds between two erasures of finished private jobs from the WAL. Each costs a checkpoint.
_ERASE_EVERY = 2.0


class SqliteConsumer:
    """One owner's line to its queues. Used by one thread of one process. See `dibs.brokers.contract.Consumer`."""

    def __init__(
        self, store: Store, board: IdleWorkers, waiters: Waiters, queues: Sequence[str], *, prefix: str
    ) -> None:
        """Join the workers.

        Args:
            store: where the jobs are. The connection made here commits without an fsync: a claim or a settle that
                a power cut undoes means that a job runs again, never that it is lost.
            board: where it says that it waits.
            waiters: who waits for jobs to end.
            queues: names without the namespace.
            prefix: the namespace with its dot, or "".
        """
        self._pid = os.getpid()
        self._store = store
        self._board = board
        self._waiters = waiters
        self._prefix = prefix
        # Turns by one queue per receive, so that none has precedence.
        self._queues = [prefix + name for name in dict.fromkeys(queues)]
        self._queues_json = json.dumps(self._queues)
        self._mask = queue_mask(self._queues)
        self._depths = Depths(store)
        self._claims = self._shares = 0
        self._has_room = True
        #: More may be ready, of which nobody tells: the owner is to look again before he waits.
        self._is_unsure = False
        #: It stood on the board when it looked last, so that who has jobs takes it off.
        self._waits = False
        self._due: int | None = None
        #: By receipt, what the owner has in his hands, and what of it he is to cancel.
        self._held: dict[claims.Receipt, Delivery] = {}
        self._asked: dict[claims.Receipt, Delivery] = {}
        #: The receipts that a failed `settle` did record. Its owner passes them again.
        self._recorded: set[claims.Receipt] = set()
        self._undeclared: dict[str, int] = {}
        self._next_pruning = 0.0
        #: Jobs that have ended since the last pruning, where that left some over.
        self._ended = 0
        self._is_behind = False
        self._next_sweep = 0.0
        #: The last row of `dibs_tags` that `_sweep_tags` has checked.
        self._swept = 0
        self._has_private_remains = False
        self._next_erasure = 0.0
        #: Not closed yet.
        self.is_open = True
        with store.read():
            self._connection = store.connect(synchronous="NORMAL")
        self._claimer = Claimer(self._connection, prefix)
        self._shortage = Shortage(store, self._connection)
        try:
            self._repair_gate()
            self._membership = Membership(store, self._connection, board, waiters, self._queues)
        except BrokerError:
            store.disconnect(self._connection)
            raise
        store.limit_waiting(self._connection, _TIMEOUT)

    def declare_limits(self, limits: Mapping[str, int]) -> None:
        """Declare the app's limits. See `Consumer.declare_limits`."""
        self._undeclared = dict(limits)
        with suppress(BrokerBusy):  # the next claim tries again
            self._declare()

    def schedule(self, member: Member) -> SqliteScheduler:
        """Take part in running the schedules. See `Consumer.schedule`."""
        worker = self._membership.id
        return SqliteScheduler(self._store, self._connection, self._board, member, worker=worker, prefix=self._prefix)

    def fileno(self) -> int:
        """Readable when there may be something to do."""
        return self._membership.fileno()

    def timeout(self) -> float:
        """Seconds until `receive` should be called though nothing was readable."""
        if self._is_unsure:
            return 0.0
        wait = self._membership.timeout()
        if self._has_room:
            wait = min(wait, _LOOK_EVERY)
            if self._is_behind:
                wait = min(wait, max(0.0, self._next_pruning - time.monotonic()))
            if self._due is not None:
                wait = min(wait, max(0.0, self._due / 1000 - time.time()))
        return wait

    def receive(self, limit: int) -> list[Delivery]:
        """Return at most `limit` deliveries, at once. See `Consumer.receive`."""
        self._check_owner()
        slot = self._membership.slot
        if limit > 0 and self._waits and len(self._queues) == 1 and self._board.is_woken(slot):
            got = self._take_at_once(self._queues[0], limit)
            self._waits = False
            self._has_room = self._is_unsure = len(got) < limit
            if got:
                return got  # it is begun before anything else is looked at: `fileno` stays readable for that
        if self._membership.tend():
            self._look_for_cancels()
            self._membership.requeue_strays(self._held)
        self._prune()
        if time.monotonic() >= self._next_sweep:
            self._sweep_tags()
        if self._has_private_remains and time.monotonic() >= self._next_erasure:
            self._next_erasure = time.monotonic() + _ERASE_EVERY
            self._has_private_remains = not self._store.erase_log(self._connection)
        if self._is_unsure and limit > 0:
            self._board.wait(slot, self._membership.id, self._mask)
        is_told = self._board.is_waiting(slot)  # of all that the look does not find
        got = self._claim(limit) if limit > 0 else []
        if not got and limit > 0 and not is_told:
            self._board.wait(slot, self._membership.id, self._mask)
            # Once more: what was stored between the look and the word on the board woke nobody.
            is_told, got = True, self._claim(limit)
        self._has_room = len(got) < limit
        # What was got is begun before anything else is looked for.
        self._is_unsure = self._has_room and (not is_told or self._claimer.has_more)
        self._waits = self._has_room and is_told
        if not self._has_room:
            self._board.clear(slot)
        if not got and self._shortage.is_on:
            self._is_unsure |= self._shortage.relieve(is_idle=not self._held) and self._has_room
        return got

    def settle(self, outcomes: Sequence[tuple[Delivery, Outcome]]) -> None:
        """Record outcomes in one transaction, or in several if the disk is nearly full. See `Consumer.settle`."""
        self._check_owner()
        if not (self._shortage.is_on or self._recorded):
            try:
                lost = self._settle(outcomes)
            except DiskFull:
                lost = self._settle_sparingly(outcomes)
        else:
            lost = self._settle_sparingly(outcomes)
        if lost:
            raise ReceiptLost(lost)

    def _settle_sparingly(self, outcomes: claims.Settled) -> list[Delivery]:
        """Record outcomes with as little space as possible, and return the lost deliveries."""
        left = [(each, shorten(outcome)) for each, outcome in outcomes if each.receipt not in self._recorded]
        lost: list[Delivery] = []

        def record(most: int) -> int:
            lost.extend(self._settle(left[:most]))
            self._recorded.update(each.receipt for each, _ in left[:most] if each not in lost)
            del left[:most]
            return most

        most = len(left)
        while left:
            self._shortage.relieve(is_idle=False)
            try:
                most = shrinking(record, min(2 * most, len(left)))
            except DiskFull:
                if not self._shortage.forget():
                    left[0] = (left[0][0], without_result(left[0][1]))
                    deleting(self._connection, record, 1)
        self._recorded.clear()
        return lost

    def _settle(self, outcomes: claims.Settled) -> list[Delivery]:
        """Record outcomes in one transaction, and return the lost deliveries."""
        me = self._membership.id  # as `_made` compares it, for every job
        mine = [each for each in outcomes if each[0].receipt[1] >> CLAIM_BITS == me]
        lost = []
        if len(mine) < len(outcomes):
            lost = [delivery for delivery, _ in outcomes if not self._made(delivery)]
        if mine:
            name = self._membership.name
            with_headers = [each for each in mine if each[0].message.headers]
            freed = len([each for each, _ in with_headers if KEYS in each.message.headers])
            with self._store.write(self._connection, size=_size(mine)):
                recorded = claims.settle(self._connection, mine, prefix=self._prefix, worker=name)
                if with_headers:
                    settled = [each for each in with_headers if each[0] not in recorded.lost]
                    ScheduleTable(self._connection, self._prefix).record_outcomes(settled)
                blocked = parking.blocked_queues(self._connection) if freed else []
            if blocked:
                self._claimer.yield_to(filter(self._board.has_idle_worker, set(blocked).difference(self._queues)))
                self._board.wake(blocked, 2 * freed + 1)  # a job has up to two keys, and this worker may be idle too
            lost += recorded.lost
            self._has_private_remains |= recorded.has_private
            if recorded.begun:
                self._depths.count(recorded.begun)
            self._waiters.wake(each.message.id for each, _ in mine)
            self._let_go(mine)
        again = [self._prefix + each.message.queue for each, outcome in mine if isinstance(outcome, _RETURNING)]
        deaths = [outcome for _, outcome in mine if type(outcome) is Dead]
        again += [self._prefix + message.queue for dead in deaths for message in dead.follow_ups]
        if again:  # this worker may have no room for them
            self._board.wake(again, len(again))
        return lost

    def lost(self) -> Sequence[Delivery]:
        """Return nothing: while this worker lives, nobody takes what it holds."""
        return ()

    def cancelled(self) -> Sequence[Delivery]:
        """Deliveries in the owner's hands that somebody has asked to be cancelled."""
        return list(self._asked.values())

    def note(self, notes: Sequence[tuple[Delivery, Note]]) -> None:
        """Have the ledger show how far running jobs are. See `Consumer.note`."""
        self._check_owner()
        mine = [(delivery, note) for delivery, note in notes if self._made(delivery)]
        if mine:
            with self._store.write(self._connection, size=len(mine) * 512):
                claims.note(self._connection, mine, worker=self._membership.name)

    def show(self, snapshot: WorkerInfo) -> None:
        """Have others see how this worker is: in a file beside the database."""
        self._check_owner()
        path = snapshot_path(self._store.directory, self._membership.id)
        unfinished = path.with_suffix(".new")
        with suppress(OSError):  # it is for people to see, and the next one comes in a second
            unfinished.write_bytes(msgspec.json.encode(snapshot))
            unfinished.replace(path)

    def keep_open(self) -> Sequence[int]:
        """Descriptors that every executor holds open while it lives: the lock, and the FIFO that others watch."""
        return self._membership.keep_open()

    def close(self, timeout: Callable[[], float] | None = None) -> None:
        """Give back what is held, and go. Safe to call twice."""
        del timeout  # what was settled is recorded
        if not self.is_open:
            return
        self._check_owner()
        self.is_open = False
        self._depths.close()
        try:
            self._membership.leave()
            if self._has_private_remains:
                with suppress(BrokerError):  # later writes overwrite the WAL
                    self._store.erase_log(self._connection)
        finally:
            self._store.disconnect(self._connection)

    def _repair_gate(self) -> None:
        """Catch up with the jobs that an older version has moved here or removed."""
        with self._store.read():
            unindexed = parking.find_unindexed(self._connection, self._queues_json)
            orphans = merges.find_orphans(self._connection)
        for repair, ids in ((parking.park, unindexed), (merges.remove_orphans, orphans)):
            for first in range(0, len(ids), _PROMOTED_AT_ONCE):
                with self._store.write(self._connection, size=_PROMOTED_AT_ONCE * 256):
                    repair(self._connection, ids[first : first + _PROMOTED_AT_ONCE])

    def _declare(self) -> None:
        with self._store.write(self._connection):
            numbers.declare(self._connection, self._prefix, self._membership.id, self._undeclared)
            blocked = parking.blocked_queues(self._connection)
        self._undeclared = {}
        self._board.wake(blocked, SLOTS)

    def _let_go(self, settled: claims.Settled) -> None:
        for delivery, _ in settled:
            self._held.pop(delivery.receipt, None)
        for receipt in list(self._asked):
            if receipt not in self._held:
                del self._asked[receipt]
        self._ended += len(settled)

    def _look_for_cancels(self) -> None:
        with self._store.read():
            found = cancels.held(self._connection, *receipts_of(self._membership.id))
        self._asked = {receipt: self._held[receipt] for receipt in found if receipt in self._held}

    def _prune(self) -> None:
        """Forget jobs that are over and past their time: a few a second, and two for each one that ended here.

        So it costs little and keeps up; who has nothing else to do catches up. What can't be forgotten now is
        forgotten later.
        """
        now = time.monotonic()
        if now < self._next_pruning and not (self._is_behind and self._ended * 2 >= _PRUNED_AT_ONCE):
            return
        self._next_pruning = now + _PRUNE_EVERY
        self._ended = 0
        with self._store.read():
            self._is_behind = pruning.has_forgettable(self._connection, now_ms())
        if self._is_behind:
            self._is_behind = deleting(self._connection, self._prune_some, _PRUNED_AT_ONCE)
            if self._is_behind and self._has_room:
                took = time.monotonic() - now
                self._next_pruning = now + (1 + _PRUNE_REST) * took

    def _prune_some(self, most: int) -> bool:
        with self._store.write(self._connection, size=most * 256):
            return pruning.prune(self._connection, now_ms(), most) == most

    def _sweep_tags(self) -> None:
        """Delete some tags of jobs that an older version removed. While there are any, each `receive` continues."""
        with self._store.read():
            orphans, following = tags.find_orphans(self._connection, self._swept, _SWEPT_AT_ONCE)
        if orphans:
            with self._store.write(self._connection, size=len(orphans) * 256):
                tags.remove_orphans(self._connection, orphans)
        else:
            self._next_sweep = time.monotonic() + _SWEEP_EVERY
        self._swept = following

    def _claim(self, limit: int) -> list[Delivery]:
        if self._undeclared:
            self._declare()
        with self._store.read():
            glances = claims.peek(self._connection, self._queues_json)
            now = now_ms()
            times = self._claimer.look(glances, now)
        due = [glance.queue for glance in glances if glance.due is not None and glance.due <= now]
        full = [glance.queue for glance in glances if glance.has_ready or glance.queue in due]
        times += [glance.due for glance in glances if glance.due is not None and glance.due > now]
        self._due = min(times, default=None)
        if not (full or self._claimer.queues):
            return []
        try:
            return self._take(full, limit, due, max(limit, _PROMOTED_AT_ONCE))
        except DiskFull:
            self._shortage.relieve(is_idle=False)
            got = shrinking(lambda most: self._take(full, most, due, most), limit)
            self._claimer.has_more = True
            return got

    def _take_at_once(self, queue: str, limit: int) -> list[Delivery]:
        """Take what a producer has woken this worker for, by one call into SQLite; nothing if there is more to it."""
        receipt = self._new_receipt()
        values = receipt, queue, limit, now_ms()
        try:
            taken = self._store.run_alone(self._connection, claims.CLAIM_ALONE, values, size=limit * 256)
        except DiskFull:
            return []
        got = claims.to_deliveries(taken or [], name=queue.removeprefix(self._prefix), receipt=receipt)
        self._held |= {each.receipt: each for each in got}
        return got

    def _take(self, queues: list[str], limit: int, due: Sequence[str], promoted: int) -> list[Delivery]:
        """Take what is ready in these queues, and what has just become due in some of them."""
        with self._store.write(self._connection, size=limit * 256):
            for queue in due:
                claims.promote(self._connection, queue, now_ms(), limit=promoted)
            receipt = self._new_receipt()
            plain = functools.partial(self._share, queues, receipt) if queues else None
            got = self._claimer.claim(limit, receipt, plain)
        self._held |= {each.receipt: each for each in got}
        return got

    def _share(self, queues: list[str], receipt: int, limit: int) -> list[Delivery]:
        """Take from each of these queues as much as from the others, as far as they have it."""
        self._shares += 1
        start = self._shares % len(queues)
        queues = queues[start:] + queues[:start]
        got: list[Delivery] = []
        while queues and len(got) < limit:
            share = -(-(limit - len(got)) // len(queues))
            for queue in list(queues):
                room = min(share, limit - len(got))
                name = queue.removeprefix(self._prefix)
                taken = claims.claim(self._connection, queue, name=name, receipt=receipt, limit=room)
                got += taken
                if len(taken) < share:
                    queues.remove(queue)
        return got

    def _new_receipt(self) -> int:
        self._claims += 1
        return self._membership.id << CLAIM_BITS | self._claims

    def _made(self, delivery: Delivery) -> bool:
        """Tell whether this consumer made the receipt; a guess at another one's would fit the row."""
        return bool(delivery.receipt[1] >> CLAIM_BITS == self._membership.id)

    def _check_owner(self) -> None:
        if os.getpid() != self._pid:
            raise DibsError(
                f"This consumer belongs to process {self._pid}; a forked child can't use it. Let the child call "
                "consume() itself."
            )
        if not self.is_open:
            raise DibsError("This consumer is closed.")


def _size(outcomes: Sequence[tuple[Delivery, Outcome]]) -> int:
    results = [len(outcome.result) for _, outcome in outcomes if isinstance(outcome, Done) and outcome.result]
    failures = [ERROR_BYTES for _, outcome in outcomes if isinstance(outcome, _FAILED)]
    return sum([512 + len(each.message.body) for each, _ in outcomes]) + sum(results) + sum(failures)
