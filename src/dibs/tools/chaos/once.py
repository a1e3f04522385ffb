"""Checks that no job with `on_crash="bury"` is repeated, or buried without having started. No I/O."""

from collections.abc import Mapping, Sequence
from itertools import pairwise

import msgspec

from dibs.tools.chaos.account import Account, RecordedRun
from dibs.tools.chaos.fault_injector import Strike
from dibs.tools.chaos.plan import PlannedJob, order_id
from dibs.tools.chaos.server import Outage
from dibs.tools.chaos.spans import meets_outage

#: The most seconds from the request for a start mark to the start. A supervisor may be frozen twice in between.
_STARTING = 10.0


class OnceReport(msgspec.Struct, frozen=True, kw_only=True):
    """The result of the check."""

    #: The number of such jobs that have started or are dead letters, and the number of dead letters among them.
    jobs: int
    buried: int
    #: The ids of the jobs that ran again after a run that did not fail, and of those that were buried without a run.
    repeated: list[str]
    unstarted: list[str]
    #: How many more of both kinds the manual allows.
    allowed: int


class OnceCheck:
    """Compares the recorded runs with the faults."""

    def __init__(self, account: Account, strikes: Sequence[Strike], outages: Sequence[Outage]) -> None:
        self._account = account
        self._strikes = strikes
        self._outages = outages

    def report(self, orders: Mapping[str, PlannedJob], dead: Mapping[str, str], *, has_copies: bool) -> OnceReport:
        """Return the result. `has_copies` tells whether a fault can duplicate a message, as on RabbitMQ."""
        runs = self._account.runs
        jobs = [job for job in sorted({*runs, *dead}) if (order := orders.get(order_id(job))) and order.is_once]
        buried = [job for job in jobs if dead.get(job) == "crashed"]
        reruns = [pair for job in jobs for pair in pairwise(runs.get(job, ())) if not _has_failed(pair[0])]
        repeated = [first.job for first, second in reruns if not (has_copies and self._may_be_copy(first, second))]
        without_run = [job for job in buried if job not in runs]
        unstarted = [job for job in without_run if not self._was_starting(job)]
        return OnceReport(
            jobs=len(jobs),
            buried=len(buried),
            repeated=list(dict.fromkeys(repeated)),
            unstarted=unstarted,
            allowed=len(reruns) - len(repeated) + len(without_run) - len(unstarted),
        )

    def _may_be_copy(self, first: RecordedRun, second: RecordedRun) -> bool:
        """Return True if the server was killed, or another worker, which may have been copying the message."""
        since = min(self._account.told.get(first.job, 0.0), first.start)
        return meets_outage(since, second.start, self._outages) or any(
            since <= each.at <= second.start and each.kind != "executor" and each.pids and first.pid not in each.pids
            for each in self._strikes
        )

    def _was_starting(self, job: str) -> bool:
        """Return True if an executor was about to start the job when it died, or when the server did."""
        deaths = [(pid, each.at) for each in self._strikes for pid in each.pids]
        deaths += [(run.pid, run.start) for runs in self._account.runs.values() for run in runs if run.end is None]
        return any(
            meets_outage(event.at, event.at + _STARTING, self._outages)
            or any(pid == event.pid and abs(at - event.at) <= _STARTING for pid, at in deaths)
            for event in self._account.decoded.get(job, ())
            if event.pid in self._account.came_up
        )


def _has_failed(run: RecordedRun) -> bool:
    return run.end is not None and not run.is_full
