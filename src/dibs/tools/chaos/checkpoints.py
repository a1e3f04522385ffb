"""Checks that no job with a checkpoint skips an item, and counts the runs that continued. No I/O."""

from collections.abc import Mapping, Sequence
from itertools import pairwise

import msgspec

from dibs.tools.chaos.account import Account
from dibs.tools.chaos.fault_injector import Strike
from dibs.tools.chaos.plan import PlannedJob, order_id


class CheckpointReport(msgspec.Struct, frozen=True, kw_only=True):
    """The result of the check."""

    #: The jobs with a checkpoint that have started, their finished items, and the repetitions of these items.
    jobs: int
    items: int
    repeated_items: int
    #: The runs that kept some of the previous run's work, and those of them that followed the kill of a worker.
    continued: int
    continued_after_kill: int
    #: The numbers of the skipped items, by the job's id.
    skipped: dict[str, list[int]]


def check_checkpoints(
    account: Account, orders: Mapping[str, PlannedJob], strikes: Sequence[Strike]
) -> CheckpointReport:
    """Return the result. A done job must have finished all items, and any other job all before its last one."""
    killed = {pid for strike in strikes if strike.kind != "executor" for pid in strike.pids}
    jobs = [job for job in account.runs if (order := orders.get(order_id(job))) and order.kind == "saving"]
    total = distinct = continued = after_kill = 0
    skipped: dict[str, list[int]] = {}
    for job in jobs:
        runs = [(run, account.items[run.id]) for run in account.runs[job] if run.id in account.items]
        finished = {item for _, items in runs for item in items}
        last = orders[order_id(job)].items if job in account.done else max(finished, default=0)
        if missing := [item for item in range(1, last + 1) if item not in finished]:
            skipped[job] = missing
        total += sum(len(items) for _, items in runs)
        distinct += len(finished)
        for (run, before), (_, after) in pairwise(runs):
            if after[0] > before[0]:
                continued += 1
                after_kill += run.end is None and run.pid in killed
    return CheckpointReport(
        jobs=len(jobs),
        items=distinct,
        repeated_items=total - distinct,
        continued=continued,
        continued_after_kill=after_kill,
        skipped=skipped,
    )
