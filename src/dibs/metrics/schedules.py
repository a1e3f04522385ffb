"""Metrics of declared schedules. Those added at run time have none, because users choose their names and number."""

from collections.abc import Callable, Sequence

from dibs.brokers.contract import Broker
from dibs.metrics.exposition import Family, Sample
from dibs.model.message import now_ms
from dibs.operations.schedule_report import describe
from dibs.schedules.info import ScheduleInfo
from dibs.schedules.records import to_ms
from dibs.schedules.status import due_time, status_of


def measure_schedules(broker: Broker) -> list[Family]:
    """Read the declared schedules and return their metrics. Without a ledger, successes are unknown."""
    if not broker.capabilities.has_ledger:
        return []
    declared = [record for record in broker.schedules.read() if record.definition.is_declared]
    # On RabbitMQ, asking the ledger would make every worker index every job.
    return of_schedules(describe(broker, declared, {}, reads_ledger=broker.capabilities.is_ledger_exact))


def of_schedules(schedules: Sequence[ScheduleInfo]) -> list[Family]:
    """Return the metrics of these schedules."""
    now = now_ms()

    def gauge(name: str, text: str, value: Callable[[ScheduleInfo], float]) -> Family:
        samples = [Sample({"schedule": each.name}, value(each)) for each in schedules]
        return Family(f"dibs_schedule_{name}", "gauge", text, samples)

    return [
        gauge(
            "last_success_timestamp_seconds",
            "Unix time at which a job of the schedule was last done; 0 if none was.",
            lambda each: to_ms(each.last_success_at) / 1000 if each.last_success_at else 0,
        ),
        gauge(
            "last_due_timestamp_seconds",
            "Unix time at which a tick was last due; 0 before the first, and the current time while one is overdue.",
            lambda each: _last_due(each, now) / 1000,
        ),
        gauge("paused", "1 while the schedule is paused.", lambda each: int(each.is_paused)),
    ]


def _last_due(schedule: ScheduleInfo, now: int) -> int:
    if status_of(schedule, now) == "overdue":  # the last job may have ended after that tick
        return now
    return next((due_time(schedule, tick.at) for tick in schedule.ticks if not tick.is_manual), 0)
