"""Checks that no job calls a step again after it has returned, and counts the results that were reused. No I/O."""

import math
from collections.abc import Sequence

import msgspec

from dibs.tools.chaos.account import Account
from dibs.tools.chaos.fault_injector import Strike
from dibs.tools.chaos.server import Outage

#: Seconds after a freeze or an outage in which a worker may still store nothing.
_RECOVERY = 2.0


class StepReport(msgspec.Struct, frozen=True, kw_only=True):
    """The result of the check."""

    #: The steps that were called and have returned, and the saved results that later runs got.
    called: int
    reused: int
    #: The numbers of the steps for which a later run got another result, by the job's id.
    repeated: dict[str, list[int]]


def check_steps(account: Account, strikes: Sequence[Strike], outages: Sequence[Outage]) -> StepReport:
    """Return the result. A step may return unsaved while its worker is frozen or the broker is down."""
    pauses: list[Strike | Outage] = [*(strike for strike in strikes if strike.kind == "freeze"), *outages]
    called = reused = 0
    repeated: dict[str, list[int]] = {}
    for job, runs in account.runs.items():
        #: When each step first returned as saved, and its result.
        saved: dict[int, tuple[float, str]] = {}
        for run in runs:
            for number, event in enumerate(account.steps.get(run.id, ())):
                is_called = event.detail == run.id
                called, reused = called + is_called, reused + (not is_called)
                if number in saved and saved[number][0] < run.start and saved[number][1] != event.detail:
                    repeated.setdefault(job, []).append(number)
                elif any(each.at <= event.at <= (each.until or math.inf) + _RECOVERY for each in pauses):
                    saved.pop(number, None)
                else:
                    saved[number] = event.at, event.detail
    return StepReport(called=called, reused=reused, repeated=repeated)
