"""Measures how long jobs that a kill interrupted waited for their next start. No I/O."""

import math
import statistics
from collections.abc import Iterator, Sequence

import msgspec

from dibs.tools.chaos.account import Account
from dibs.tools.chaos.fault_injector import Strike
from dibs.tools.chaos.server import Outage

#: Seconds that workers and producers get to reconnect after the broker is back.
SETTLING = 5.0


class Waits(msgspec.Struct, frozen=True):
    """Seconds from a process's death to the next start of the jobs that it interrupted."""

    count: int
    median: float
    p99: float
    worst: float


class Wait(msgspec.Struct, frozen=True):
    """The wait of one job."""

    strike: Strike
    #: When the job was started again.
    until: float


def measure(account: Account, strikes: Sequence[Strike], outages: Sequence[Outage]) -> dict[str, Waits]:
    """Return the waits in three groups: `executor` and `worker`, by the process that died, and `disturbed`.

    A wait is disturbed if the broker was down during it, if no worker was left, or if a worker was frozen. The frozen
    worker may have been the one that had to notice the death.
    """
    troubles = list(_troubles(account, strikes, outages))
    waits: dict[str, list[float]] = {"executor": [], "worker": [], "disturbed": []}
    for wait in _waits(account, strikes):
        at = wait.strike.at
        if any(begin < wait.until and at < end for begin, end in troubles):
            who = "disturbed"
        else:
            who = "executor" if wait.strike.kind == "executor" else "worker"
        waits[who].append(wait.until - at)
    return {who: _figures(sorted(those)) for who, those in waits.items() if those}


def _waits(account: Account, strikes: Sequence[Strike]) -> Iterator[Wait]:
    """Yield the wait of each run that a fault interrupted, if its job was started again."""
    by_pid: dict[int, list[Strike]] = {}
    for strike in strikes:
        for pid in strike.pids:
            by_pid.setdefault(pid, []).append(strike)
    for runs in account.runs.values():
        for run in runs:
            if run.end is not None:
                continue
            # Take the first fault after the run's start: a later executor may reuse the process id.
            struck = next((one for one in by_pid.get(run.pid, ()) if one.at >= run.start), None)
            if struck is None:
                continue  # a job killed the executor, or the worker released the job
            until = next((one.start for one in runs if one.start > struck.at), None)
            if until is not None:
                yield Wait(struck, until)


def _troubles(
    account: Account, strikes: Sequence[Strike], outages: Sequence[Outage]
) -> Iterator[tuple[float, float]]:
    for outage in outages:
        yield outage.at, math.inf if outage.until is None else outage.until + SETTLING
    for strike in strikes:
        if strike.until is not None:
            yield strike.at, strike.until
        elif strike.kind == "everybody":
            starts = (run.start for runs in account.runs.values() for run in runs if run.start > strike.at)
            yield strike.at, min(starts, default=math.inf)


def _figures(waits: Sequence[float]) -> Waits:
    return Waits(len(waits), statistics.median(waits), waits[math.ceil(0.99 * len(waits)) - 1], waits[-1])
