"""Limits and unique keys as the command line and the dashboard read and change them."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from dibs.brokers.contract import Broker
from dibs.brokers.gate import Blocker, GateReport, make_report
from dibs.errors import BrokerError
from dibs.ledger.job_info import JobInfo
from dibs.model.keys import check_limit_name, check_running


def read_limits(broker: Broker, declared: Mapping[str, int]) -> GateReport:
    """Return the gate's report, completed by the limits that only the caller's app declares."""
    report = broker.gate.report()
    limits = {(each.kind, each.name): each for each in make_report((), declared, {}).limits}
    for each in report.limits:
        limits[each.kind, each.name] = replace(each, declared=each.declared or declared.get(each.name))
    return replace(report, limits=[limits[key] for key in sorted(limits)])


def set_limit(broker: Broker, name: str, running: int | None) -> None:
    """Set a limit's number for all workers; None resets it. Raises `BadOption` for an invalid value."""
    broker.gate.override(check_limit_name(name), None if running is None else check_running(name, running))


def read_blockers(broker: Broker, job: JobInfo) -> list[Blocker] | None:
    """Return the full keys that keep a ready job from starting, or None if the gate does not answer."""
    try:
        return broker.gate.blockers(job.id) if job.status == "ready" else []
    except BrokerError:
        return None
