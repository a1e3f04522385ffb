"""Views for the tests of the drawing: at rest, busy, and with strangers' text."""

from typing import Any

from dibs.brokers.contract import QueueInfo
from dibs.ledger.job_info import Progress
from dibs.ledger.snapshot import ExecutorInfo, Running, WorkerInfo
from dibs.tools.top.key_bindings import press
from dibs.tools.top.panes import Row, rows
from dibs.tools.top.snapshot import FailedJob, Rates, Throughput, TopSnapshot
from dibs.tools.top.view import PANES, Operation, Pane, UiState, View

NOW = 1_800_000_000_000


def queue(name: str, **fields: Any) -> QueueInfo:
    return QueueInfo(**{"name": name, "ready": 0, "running": 0, "delayed": 0, "dead": 0, "consumers": 1, **fields})


def running(number: int, **fields: Any) -> Running:
    return Running(
        **{
            "id": f"job-{number}",
            "task": "tasks.resize",
            "queue": "default",
            "attempt": 1,
            "since": NOW - 3_200,
            **fields,
        }
    )


def worker(name: str = "web1:4711", *jobs: Running, **fields: Any) -> WorkerInfo:
    executor = ExecutorInfo(
        pid=1,
        started=NOW - 60_000,
        memory_bytes=40_000_000,
        finished=3,
        state="ready",
        running=[*jobs],
        held=len(jobs),
    )
    made = {
        "worker": name, "host": "web1", "pid": 4711, "version": "0.1.0", "app": "tasks:app",
        "started": NOW - 7_500_000, "at": NOW, "queues": ["default", "mail"], "slots": 4, "executors": [executor],
        "memory_bytes": 5_000_000,
    }  # fmt: skip
    return WorkerInfo(**{**made, **fields})


def failure(number: int, **fields: Any) -> FailedJob:
    made = {
        "id": f"dead-{number}", "task": "tasks.welcome", "queue": "mail", "attempt": 9, "at": NOW - number * 1000,
        "gist": "ConnectionError: smtp.example.com", "outcome": "dead",
    }  # fmt: skip
    return FailedJob(**{**made, **fields})


def busy(**fields: Any) -> View:
    """Two queues, a worker with two jobs, a dead letter and a retry."""
    snapshot = TopSnapshot(
        at=NOW,
        queues=[
            queue("default", ready=1234, running=2, delayed=7),
            queue("mail", ready=3, dead=1, is_paused=True),
        ],
        workers=[
            worker(
                "web1:4711",
                running(1, progress=Progress(45, 100, "page 45")),
                running(2, task="tasks.report", attempt=3, since=NOW - 190_000),
            )
        ],
        failures=[failure(1), failure(2, outcome="retry", attempt=2, gist="TimeoutError")],
    )
    rates = Rates(
        {"web1:4711": Throughput(120.4, 0.5)}, {"default": 118.0, "mail": 0.0}, {"default": 12.0, "mail": 0.0}
    )
    return View(**{"location": "/srv/dibs.db", "now": NOW, "snapshot": snapshot, "rates": rates, **fields})


def after(*keys: str, view: View | None = None, state: UiState | None = None) -> tuple[UiState, list[Operation]]:
    """Return what the user is at after these keys, and what was done."""
    shown: dict[Pane, list[Row]] = {pane: rows(pane, view or busy()) for pane in PANES}
    state, operations = state or UiState(), list[Operation]()
    for key in keys:
        state, operation = press(state, key, shown, page=5)
        if operation is not None:
            operations.append(operation)
    return state, operations
