"""Injects the planned faults into live processes, and records which processes it hit and when."""

import time
from collections import Counter, deque
from collections.abc import Mapping, Sequence

import msgspec

from dibs.tools.chaos.account import Account
from dibs.tools.chaos.plan import FaultKind, PlannedFault, PlannedJob, order_id
from dibs.tools.chaos.processes import Post, Processes
from dibs.tools.chaos.server import Server

#: Seconds after which RabbitMQ has stored a run's checkpoint. Few runs would last that long by chance.
_STORED_AFTER = 5.5
#: The workers that must be up, so that several still compete for the keys after a kill.
_WORKERS = 3
#: Every `_FAULTS` faults require `_JOBS` completed gated jobs. With two faults in a row, some kills hit a takeover.
_FAULTS, _JOBS = 2, 10


class Strike(msgspec.Struct, frozen=True):
    """A fault that was injected."""

    kind: FaultKind
    #: The moment right before the signal.
    at: float
    #: The executors that the fault killed, directly or indirectly.
    pids: frozenset[int] = frozenset()
    #: When the fault ended, if it has a duration.
    until: float | None = None


class FaultInjector:
    """Injects faults. It prefers processes that are running a job, where a fault matters.

    It spares the oldest run with a checkpoint until every broker has stored that, and then hits its worker.
    """

    def __init__(self, fleet: Processes, server: Server, account: Account) -> None:
        self._fleet = fleet
        self._server = server
        self._account = account
        self.strikes: list[Strike] = []

    @property
    def counts(self) -> dict[str, int]:
        """How many faults of each kind there were."""
        return dict(Counter(strike.kind for strike in self.strikes))

    def strike(self, fault: PlannedFault) -> None:
        """Inject a fault. If there is no process to hit, the fault is skipped and not counted."""
        made = self._make(fault)
        if made is not None:
            self.strikes.append(made)

    def _make(self, fault: PlannedFault) -> Strike | None:
        fleet = self._fleet
        match fault.kind:
            case "executor":
                return self._kill_executor(fault)
            case "everybody":
                pids = [pid for worker in fleet.workers for pid in fleet.executors(worker)]
                struck = Strike("everybody", time.monotonic(), frozenset(pids))
                for post in (*fleet.workers, *fleet.producers):
                    fleet.kill(post, pause=fault.pause)
                return struck
            case "producer":
                producer = _pick(fault, fleet.producers)
                if producer is None:
                    return None
                struck = Strike("producer", time.monotonic())
                fleet.kill(producer, pause=fault.pause)
                return struck
            case "broker":
                if self._server.is_down:
                    return None  # it is still restarting
                self._server.kill(pause=fault.pause)
                return Strike("broker", time.monotonic())
            case _:
                leader = fleet.find_leader() if fault.kind == "owner" else None
                if fault.kind == "owner" and leader is None:  # on SQLite, or during an election
                    fault = msgspec.structs.replace(fault, kind="supervisor")
                worker = leader or self._choose_worker(fault)
                return None if worker is None else self._hit(fault, worker)

    def _kill_executor(self, fault: PlannedFault) -> Strike | None:
        fleet = self._fleet
        # If a worker's first executor dies while importing the app, the worker considers the app broken and exits.
        # That is not a fault of the queue, so only executors that have finished starting are killed.
        there = {pid: worker for worker in fleet.workers for pid in fleet.executors(worker)}
        pids = {pid: worker for pid, worker in there.items() if pid in self._account.came_up}
        if (oldest := self._account.oldest_saving(pids)) is not None and len(pids) > 1:
            del pids[oldest.pid]
        pid = _pick(fault, sorted(self._account.busy(pids)) or sorted(pids))
        if pid is None:
            return None
        struck = Strike("executor", time.monotonic(), frozenset({pid}))
        fleet.kill_executors(pids[pid], [pid])
        return struck

    def _hit(self, fault: PlannedFault, worker: Post) -> Strike | None:
        fleet = self._fleet
        pids = fleet.executors(worker)
        now = time.monotonic()
        match fault.kind:
            case "freeze":
                fleet.freeze(worker, until=now + fault.pause)
                return Strike("freeze", now, until=now + fault.pause)
            case "stop":
                fleet.stop(worker)
                return Strike("stop", now)
            case "session":
                fleet.kill_executors(worker, pids)
        fleet.kill(worker, pause=fault.pause)
        return Strike(fault.kind, now, frozenset(pids))

    def _choose_worker(self, fault: PlannedFault) -> Post | None:
        fleet = self._fleet
        awake = [worker for worker in fleet.workers if not fleet.is_frozen(worker)]
        workers = {pid: worker for worker in awake for pid in fleet.executors(worker)}
        if (oldest := self._account.oldest_saving(workers)) is not None:
            if len(awake) == 1 or time.monotonic() - oldest.start > _STORED_AFTER:
                return workers[oldest.pid]
            awake.remove(workers[oldest.pid])
        busy = [worker for worker in awake if self._account.busy(fleet.executors(worker))]
        return _pick(fault, busy or awake)


def _pick[T](fault: PlannedFault, those: Sequence[T]) -> T | None:
    return those[int(fault.pick * len(those))] if those else None


class FaultThrottle:
    """Skips faults of `dibs chaos --limits` and `--flows` that come faster than restarts and takeovers.

    Otherwise a slow machine runs nearly all gated jobs after the last fault, which proves little.
    """

    def __init__(self, account: Account, orders: Mapping[str, PlannedJob]) -> None:
        self._account = account
        self._orders = orders
        #: The number of completed gated jobs at each of the last faults.
        self._done: deque[int] = deque(maxlen=_FAULTS)

    def admit(self, ready_workers: int) -> bool:
        """Return True if a fault may be injected now, and count it if so."""
        orders = (self._orders[order_id(job)] for job in self._account.done)
        done = sum(order.key is not None or bool(order.flow) for order in orders)
        if self._done and (ready_workers < _WORKERS or (len(self._done) == _FAULTS and done < self._done[0] + _JOBS)):
            return False
        self._done.append(done)
        return True
