"""The metrics of queues and workers, from the broker's counts and the workers' snapshots. No I/O."""

from collections.abc import Callable, Iterable, Mapping, Sequence

from dibs.brokers.contract import QueueInfo
from dibs.brokers.gate import GateReport
from dibs.ledger.slots import busy, running
from dibs.ledger.snapshot import WorkerInfo
from dibs.metrics.exposition import Family, Sample
from dibs.model.message import now_ms


def of_queues(queues: Sequence[QueueInfo], ages: Mapping[str, float] | None = None) -> list[Family]:
    """Return the metrics of queues, without those that the broker cannot count. `ages` come from `QueueAges`."""

    def gauge(name: str, text: str, count: Callable[[QueueInfo], float | None]) -> Family:
        counts = [(info.name, count(info)) for info in queues]
        samples = [Sample({"queue": queue}, number) for queue, number in counts if number is not None]
        return Family(f"dibs_queue_{name}", "gauge", text, samples)

    return [
        gauge("ready", "Messages that wait for a free slot, a key or a limit.", lambda info: info.ready),
        gauge(
            "running",
            "Messages that workers hold and have not acknowledged. Not on RabbitMQ.",
            lambda info: info.running,
        ),
        gauge("delayed", "Messages that are not due yet. Not on RabbitMQ.", lambda info: info.delayed),
        gauge("dead", "Dead letters.", lambda info: info.dead),
        gauge("consumers", "Connected consumers.", lambda info: info.consumers),
        gauge("paused", "1 while the queue is paused.", lambda info: int(info.is_paused)),
        gauge(
            "oldest_waiting_seconds",
            "How long the oldest ready job has been ready; 0 if there is none. Blocked jobs do not count. On "
            "RabbitMQ, the dashboard reads it from the ledger, and a worker estimates it from its last job and from "
            "when the queue was last empty.",
            lambda info: (ages or {}).get(info.name),
        ),
    ]


class QueueAges:
    """Measures the age of each queue's oldest ready job. Times are ms since 1970.

    It remembers, from scrape to scrape, when each queue was last empty, because no job has been ready for longer.
    That bound corrects the ledger for jobs that were requeued or were purged on the server, and replaces it for
    messages that it has no record of. A blocked job does not count, because more workers would not start it sooner.
    """

    def __init__(self, started: int) -> None:
        self._started = started
        self._last_empty: dict[str, int] = {}

    def measure(
        self, queues: Iterable[QueueInfo], ready_since: Mapping[str, int], now: int, gate: GateReport | None = None
    ) -> dict[str, float]:
        """Return the age in seconds, by queue.

        Args:
            queues: the broker's counts.
            ready_since: when the oldest plain job became ready, for the queues where that is known.
            now: the time of the counts.
            gate: the unique and limited jobs, if they are known.
        """
        ages, gate = {}, gate or GateReport(limits=[])
        for queue in queues:
            known = [times[queue.name] for times in (ready_since, gate.ready_since) if queue.name in times]
            if not queue.ready or (queue.name in gate.blocked and not known):
                self._last_empty[queue.name] = now
            since = max(min(known, default=self._started), self._last_empty.get(queue.name, 0))
            ages[queue.name] = max(now - since, 0) / 1000
        return ages


def of_workers(snapshots: Sequence[WorkerInfo], *, is_own: bool = False) -> list[Family]:
    """Return the metrics of workers, from their latest snapshots.

    Args:
        is_own: the worker serves its own metrics. The scraper knows its address, so there is no `worker` label.
    """

    def labels(snapshot: WorkerInfo) -> dict[str, str]:
        return {} if is_own else {"worker": snapshot.worker}

    def gauge(name: str, text: str, value: Callable[[WorkerInfo], float]) -> Family:
        samples = [Sample(labels(snapshot), value(snapshot)) for snapshot in snapshots]
        return Family(name, "gauge", text, samples)

    return [
        Family(
            "dibs_worker_info",
            "gauge",
            "Always 1. The labels identify the worker.",
            [
                Sample(
                    {"worker": one.worker, "host": one.host, "version": one.version, "app": one.app},
                    1,
                )
                for one in snapshots
            ],
        ),
        *([] if is_own else [_ended(snapshots)]),
        gauge("dibs_worker_start_time_seconds", "Unix time of the worker's start.", lambda one: one.started / 1000),
        gauge("dibs_worker_ending", "1 while the worker shuts down.", lambda one: int(one.is_ending)),
        gauge("dibs_worker_memory_bytes", "Resident memory of the supervisor.", lambda one: one.memory_bytes),
        gauge("dibs_slots", "Jobs that the worker can run concurrently.", lambda one: one.slots),
        gauge("dibs_jobs_running", "Jobs that the worker is running.", busy),
        Family(
            "dibs_worker_longest_running_seconds",
            "gauge",
            "Run time so far of the worker's longest running job in each queue; 0 if there is none.",
            [
                Sample({**labels(one), "queue": queue}, seconds)
                for one in snapshots
                for queue, seconds in _longest_running(one).items()
            ],
        ),
        gauge("dibs_executors", "Executor processes of the worker.", lambda one: len(one.executors)),
        Family(
            "dibs_executor_memory_bytes",
            "gauge",
            "Resident memory of an executor, numbered from 0.",
            [
                Sample({**labels(one), "executor": str(number)}, executor.memory_bytes)
                for one in snapshots
                for number, executor in enumerate(one.executors)
            ],
        ),
    ]


def _longest_running(snapshot: WorkerInfo) -> dict[str, float]:
    now = now_ms()  # not `snapshot.at`: a worker makes no new snapshot while its job hangs
    longest = dict.fromkeys(snapshot.queues, 0.0)
    for job in running(snapshot):
        longest[job.queue] = max(longest.get(job.queue, 0.0), (now - job.since) / 1000)
    return longest


def _ended(snapshots: Sequence[WorkerInfo]) -> Family:
    """Return how many jobs ended in each worker. A worker's own metrics have `dibs_jobs_total` instead."""
    return Family(
        "dibs_worker_jobs_total",
        "counter",
        "Finished runs since the worker started, by outcome. Only on the dashboard.",
        [
            Sample({"worker": one.worker, "outcome": outcome}, count)
            for one in snapshots
            for outcome, count in one.ended.items()
        ],
    )
