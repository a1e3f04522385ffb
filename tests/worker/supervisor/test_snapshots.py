"""A worker shows itself when something has changed, once a second at the most, and not at all while it is idle."""

from collections import Counter
from types import SimpleNamespace
from typing import cast

from dibs.ledger.job_info import Progress
from dibs.ledger.snapshot import ExecutorInfo, Running, WorkerInfo
from dibs.model.message import Delivery, Message
from dibs.model.privacy import PrivateTasks
from dibs.outcome import Done, Outcome, RetryIn
from dibs.worker.options import WorkerOptions
from dibs.worker.supervisor.broker_client import BrokerClient
from dibs.worker.supervisor.executors.handle import ExecutorHandle
from dibs.worker.supervisor.executors.lifecycle import Lifecycle
from dibs.worker.supervisor.features.progress import NoteCollector
from dibs.worker.supervisor.monitoring.snapshots import SnapshotPublisher
from dibs.worker.supervisor.slots import Slots


class FakeClient:
    """A broker's side that remembers what it was shown."""

    queues = ("mail",)
    tasks = ("send", "t")
    private_tasks = PrivateTasks()

    def __init__(self) -> None:
        self.is_connected = True
        self.errors: dict[str, str] = {}
        self.ended: Counter[type[Outcome]] = Counter({Done: 3, RetryIn: 1})
        self.shown: list[WorkerInfo] = []

    def show(self, snapshot: WorkerInfo) -> None:
        self.shown.append(snapshot)


class FakeExecutor:
    """An executor with so many jobs."""

    process = SimpleNamespace(pid=7, started=5, memory_bytes=1000)
    finished = 9

    def __init__(self, count: int) -> None:
        self.lifecycle = Lifecycle(7)
        self.lifecycle.mark_ready()
        self.running = {
            number: Delivery(
                message=Message(body=b"secret", queue="mail", id=f"job {number}", task="t", attempt=2), receipt=number
            )
            for number in range(count)
        }
        self.since = {number: 10 + number for number in range(count)}


def make(count: int) -> tuple[SnapshotPublisher, FakeClient, NoteCollector, FakeExecutor]:
    client, slots, executor = FakeClient(), Slots(2, 3), FakeExecutor(count)
    slots.executors.append(cast("ExecutorHandle", executor))
    collector = NoteCollector(cast("BrokerClient", client))
    return (
        SnapshotPublisher(WorkerOptions(app="shop:app"), slots, cast("BrokerClient", client), collector),
        client,
        collector,
        executor,
    )


def test_what_is_shown_says_who_runs_what_and_how_much_ended() -> None:
    snapshots, client, collector, _ = make(120)
    collector.progress[1] = Progress(3, 4)

    snapshots.publish_if_due(100.0, is_ending=True)

    (shown,) = client.shown
    assert (shown.app, shown.queues, shown.slots, shown.is_ending) == ("shop:app", ["mail"], 6, True)
    assert shown.ended == {"done": 3, "retry": 1}
    assert shown.worker == f"{shown.host}:{shown.pid}"
    (executor,) = shown.executors
    assert (executor.pid, executor.memory_bytes, executor.finished, executor.state) == (7, 1000, 9, "ready")
    assert (len(executor.running), executor.held) == (100, 120)
    assert executor.running[1] == Running(
        id="job 1", task="t", queue="mail", attempt=2, since=11, progress=Progress(3, 4)
    )


def test_nothing_is_shown_twice_and_an_idle_worker_is_not_woken_for_it() -> None:
    snapshots, client, _, _ = make(0)

    assert snapshots.timeout(100.0) == 0.0
    snapshots.publish_if_due(100.0, is_ending=False)
    snapshots.publish_if_due(200.0, is_ending=False)

    assert len(client.shown) == 1
    assert snapshots.timeout(200.0) is None


def test_what_changes_is_shown_a_second_later_and_the_end_at_once() -> None:
    snapshots, client, _, _ = make(0)
    snapshots.publish_if_due(100.0, is_ending=False)

    snapshots.is_stale = True
    snapshots.publish_if_due(100.4, is_ending=False)
    assert len(client.shown) == 1
    assert snapshots.timeout(100.5) == 0.5
    snapshots.hurry()
    snapshots.publish_if_due(100.6, is_ending=True)

    assert [shown.is_ending for shown in client.shown] == [False, True]


def test_what_changes_after_a_while_is_not_shown_before_the_next_job_can_have_come() -> None:
    snapshots, client, _, _ = make(0)
    snapshots.publish_if_due(100.0, is_ending=False)

    snapshots.is_stale = True
    snapshots.publish_if_due(200.0, is_ending=False)
    assert len(client.shown) == 1
    snapshots.publish_if_due(200.1, is_ending=False)

    assert len(client.shown) == 2


def test_a_worker_without_a_broker_shows_nothing() -> None:
    snapshots, client, _, _ = make(0)
    client.is_connected = False

    snapshots.publish_if_due(100.0, is_ending=False)

    assert client.shown == []
    assert snapshots.timeout(100.0) is None


def test_the_state_of_an_executor_is_told() -> None:
    snapshots, client, _, executor = make(0)

    states: list[ExecutorInfo] = []
    for changes in ({"is_ready": False}, {"is_ready": True, "is_quarantine": True}, {"is_retired": True}):
        for name, value in changes.items():
            setattr(executor.lifecycle, name, value)
        snapshots.hurry()
        snapshots.publish_if_due(1.0, is_ending=False)
        states += client.shown[-1].executors

    assert [state.state for state in states] == ["starting", "quarantine", "retired"]
