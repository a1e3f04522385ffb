"""Runs all checks, and collects their findings."""

from collections.abc import Callable, Iterable

from dibs.tools.doctor import (
    backlog,
    clock,
    dead,
    file,
    flows,
    ledger,
    limits,
    pauses,
    postgres,
    rights,
    schedules,
    server,
    storage,
    tasks,
    topology,
    workers,
)
from dibs.tools.doctor.finding import SEVERITIES, Finding
from dibs.tools.doctor.snapshot import DoctorSnapshot

_CHECKS: tuple[Callable[[DoctorSnapshot], Iterable[Finding]], ...] = (
    file.check,
    postgres.check,
    server.check,
    storage.check,
    topology.check,
    rights.check,
    ledger.check,
    backlog.check,
    pauses.check,
    limits.check,
    flows.check,
    schedules.check,
    workers.check,
    dead.check,
    clock.check,
    tasks.check,
)


def diagnose(snapshot: DoctorSnapshot) -> list[Finding]:
    """Return the findings, the most severe first."""
    found = [finding for check in _CHECKS for finding in check(snapshot)]
    return sorted(found, key=lambda finding: SEVERITIES.index(finding.severity))
