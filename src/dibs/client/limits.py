"""Limits and unique keys as the command line and the dashboard read and change them."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from dibs.brokers.contract import Broker
from dibs.brokers.gate import Blocker, GateReport, make_report
from dibs.client.audit import record
from dibs.errors import BrokerError
from dibs.ledger.job_info import JobInfo
from dibs.model.keys import Declared, check_limit_name, check_rate, check_running
from dibs.text.escaping import amount


def read_limits(broker: Broker, declared: Mapping[str, Declared]) -> GateReport:
    """Return the gate's report, completed by the limits that only the caller's app declares."""
    report = broker.gate.report()
    numbers = {each.name: each.allowed for each in report.limits if each.is_set_by_hand}
    rates = {each.name: each.rate for each in report.limits if each.is_rate_set_by_hand and each.rate}
    limits = {(each.kind, each.name): each for each in make_report((), declared, numbers, rates=rates).limits}
    limits |= {(each.kind, each.name): each for each in report.limits if each.declared is not None}
    return replace(report, limits=[limits[key] for key in sorted(limits)])


def set_limit(broker: Broker, name: str, *, running: int | None = None, rate: float | None = None) -> None:
    """Set the given terms of a limit for all workers. If a value is invalid, raise `BadOption` and change nothing."""
    check_limit_name(name)
    rate = None if rate is None else check_rate(name, rate)
    if running is not None:
        broker.gate.override(name, check_running(name, running))
    if rate is not None:
        broker.gate.override_rate(name, rate)
    terms = {"running": running, "rate": rate}
    details = ", ".join(f"{term} {amount(value)}" for term, value in terms.items() if value is not None)
    record(broker, "set-limit", [name], details=details)


def reset_limit(broker: Broker, name: str) -> bool:
    """Return a limit to the terms in the code, and tell whether any was set by hand."""
    if has_number := name in broker.gate.overrides():
        broker.gate.override(name, None)
    if has_rate := name in broker.gate.rate_overrides():
        broker.gate.override_rate(name, None)
    if has_number or has_rate:
        record(broker, "reset-limit", [name])
    return has_number or has_rate


def read_blockers(broker: Broker, job: JobInfo) -> list[Blocker] | None:
    """Return why a ready job cannot start, or None if the gate does not answer."""
    try:
        return broker.gate.blockers(job.id) if job.status == "ready" else []
    except BrokerError:
        return None
