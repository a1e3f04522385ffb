"""Metrics of unique and limited jobs. Keys are never labels: they contain arguments and are unbounded."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from dibs.brokers.gate import GateReport, LimitInfo
from dibs.metrics.exposition import Family, Sample
from dibs.model.message import now_ms


def of_limits(report: GateReport | None, queues: Iterable[str] = ()) -> list[Family]:
    """Return the metrics of each limit, and the blocked jobs of these queues. Without a report they are empty."""
    now, limits = now_ms(), [each for each in report.limits if each.kind == "limit"] if report else []
    blocked = [Sample({"queue": queue}, report.blocked.get(queue, 0)) for queue in queues] if report else []

    def gauge(name: str, text: str, value: Callable[[LimitInfo], float]) -> Family:
        samples = [Sample({"limit": each.name}, value(each)) for each in limits]
        return Family(f"dibs_limit_{name}", "gauge", text, samples)

    return [
        gauge("allowed", "Jobs that may run at a time, per key.", lambda each: each.allowed),
        gauge("running", "Running jobs of all keys.", lambda each: each.running),
        gauge("waiting", "Due jobs of all keys that have not started.", lambda each: each.waiting),
        gauge(
            "oldest_waiting_seconds",
            "How long the limit's oldest waiting job has been due; 0 if there is none.",
            lambda each: max(now - (each.waiting_since or now), 0) / 1000,
        ),
        Family(
            "dibs_queue_blocked", "gauge", "Ready jobs whose unique key is in use or whose limit is full.", blocked
        ),
    ]
