"""What is to be cancelled ends where it is: just received, waiting to run alone, held ahead, or running."""

from types import SimpleNamespace
from typing import cast

from dibs.model.message import Delivery, Message
from dibs.outcome import Cancelled, Dead, Done, Outcome, RetryIn, Run
from dibs.worker.frames import TimerStarted
from dibs.worker.options import INTERRUPT_TIMEOUT
from dibs.worker.supervisor.broker_client import BrokerClient
from dibs.worker.supervisor.cancelling import HeldJobCanceller, final
from dibs.worker.supervisor.executors.deadlines import Cancels, TimeLimits
from dibs.worker.supervisor.executors.executor_process import ExecutorExit
from dibs.worker.supervisor.executors.handle import ExecutorHandle
from dibs.worker.supervisor.executors.lifecycle import Lifecycle
from dibs.worker.supervisor.slots import Slots
from dibs.worker.supervisor.watchdog import Watchdog


class FakeClient:
    """A broker's side that remembers what became of what."""

    def __init__(self) -> None:
        self.asked: frozenset[object] = frozenset()
        self.ended: dict[str, Outcome] = {}
        self.released: list[str] = []

    def cancelled(self) -> frozenset[object]:
        return self.asked

    def end(self, delivery: Delivery, outcome: Outcome) -> None:
        self.ended[delivery.message.id] = outcome

    def release(self, deliveries: list[Delivery]) -> None:
        self.released += [delivery.message.id for delivery in deliveries]


class FakeExecutor:
    """An executor with so many slots, of which what is behind them can be recalled."""

    kill_with, take_all = ExecutorHandle.kill_with, ExecutorHandle.take_all

    def __init__(self, slots: int, *names: str) -> None:
        self._slots = slots
        self.running = {number: delivery(name) for number, name in enumerate(names)}
        self.process = SimpleNamespace(pid=1, kill=self.kill)
        self.link = SimpleNamespace(has_unsent=True, post=lambda frame: self.posted.append(frame.numbers))
        self.lifecycle = Lifecycle(1)
        self.lifecycle.mark_ready()
        self.time_limits = TimeLimits()
        self.cancels = Cancels(self.link, lambda: None)
        self.verdicts: dict[int, Outcome] | None = None
        self.lingering = {}
        self.posted: list[list[int]] = []
        self.is_killed = False

    @property
    def unstarted(self) -> set[int]:
        return set(list(self.running)[self._slots :])

    def recall(self) -> list[Delivery]:
        return [self.running.pop(number) for number in sorted(self.unstarted)]

    def run_of(self, number: int) -> Run:
        return Run(number, number)

    def kill(self) -> None:
        self.is_killed = True


def delivery(name: str) -> Delivery:
    return Delivery(message=Message(body=b"", queue="q", id=name, task="t"), receipt=name)


def make(*executors: FakeExecutor) -> tuple[HeldJobCanceller, Slots, FakeClient]:
    slots, client = Slots(1, 1), FakeClient()
    slots.executors.extend(cast("list[ExecutorHandle]", executors))
    return HeldJobCanceller(slots, cast("BrokerClient", client)), slots, client


def test_where_nothing_is_to_be_cancelled_everything_passes() -> None:
    cancelling, _, client = make(FakeExecutor(1, "a"))
    received = [delivery("b")]

    assert cancelling.filter_cancelled(received) is received

    assert client.ended == {}


def test_what_was_only_just_received_is_cancelled_and_the_rest_passes() -> None:
    cancelling, _, client = make()
    client.asked = frozenset("b")

    assert [held.message.id for held in cancelling.filter_cancelled([delivery(name) for name in "abc"])] == ["a", "c"]

    assert client.ended == {"b": Cancelled()}


def test_what_is_held_ahead_is_taken_back_and_what_was_beside_it_goes_to_others() -> None:
    executor = FakeExecutor(1, "running", "ahead", "other")
    cancelling, _, client = make(executor)
    client.asked = frozenset(["ahead"])

    cancelling.filter_cancelled([])

    assert client.ended == {"ahead": Cancelled()}
    assert client.released == ["other"]
    assert executor.posted == []


def test_what_runs_is_asked_to_end_once_however_often_it_is_named() -> None:
    executor = FakeExecutor(2, "one", "two", "ahead")
    cancelling, _, client = make(executor)

    for asked in (["one"], ["one"], ["one", "two"], ["two"], ["two"]):
        client.asked = frozenset(asked)
        cancelling.filter_cancelled([])

    assert executor.posted == [[0], [0, 1]]  # each frame names all cancelled runs
    assert client.ended == {}
    assert client.released == []


def test_a_suspect_that_waits_to_run_alone_is_cancelled() -> None:
    executor = FakeExecutor(2, "one", "two")
    cancelling, slots, client = make(executor)
    slots.bury(cast("ExecutorHandle", executor), ExecutorExit(-9, 0))
    client.asked = frozenset(["two"])

    cancelling.filter_cancelled([])

    assert client.ended == {"two": Cancelled()}
    assert [held.message.id for held in slots.running] == ["one"]


def test_what_fails_though_it_was_to_be_cancelled_does_not_come_again() -> None:
    run = Run(1, 2)

    assert final(RetryIn(1.0, delivery("a").message, run)) == Cancelled(run)
    for outcome in (Done(b"1", None, run), Dead("failed", "", run=run), Cancelled(run)):
        assert final(outcome) is outcome


def test_an_executor_that_dies_with_a_job_that_was_to_be_cancelled_is_no_crash_of_it() -> None:
    executor = FakeExecutor(1, "one")
    _, slots, _ = make(executor)
    executor.cancels.deadlines[0] = 0.0

    assert slots.bury(cast("ExecutorHandle", executor), ExecutorExit(-11, 0)) == [
        (delivery("one"), Cancelled(Run(0, 0)))
    ]

    assert slots.is_idle


def test_an_executor_in_which_a_cancel_is_ignored_is_killed_for_it_and_no_sooner() -> None:
    executor = FakeExecutor(2, "stubborn", "innocent")
    executor.cancels.deadlines[0] = INTERRUPT_TIMEOUT
    watchdog = Watchdog(Slots(1, 1))

    assert not watchdog.kill_if_overdue(cast("ExecutorHandle", executor), INTERRUPT_TIMEOUT - 0.01)
    assert watchdog.kill_if_overdue(cast("ExecutorHandle", executor), INTERRUPT_TIMEOUT)

    assert executor.is_killed
    assert executor.verdicts == {0: Cancelled(Run(0, 0))}
    assert not watchdog.kill_if_overdue(cast("ExecutorHandle", executor), INTERRUPT_TIMEOUT + 1)


def test_one_that_is_overdue_and_cancelled_is_cancelled() -> None:
    executor = FakeExecutor(1, "stubborn")
    executor.cancels.deadlines[0] = 100.0
    executor.time_limits.deadlines[0] = 0.0, TimerStarted(0, 0.1, 1.0, "failed")
    watchdog = Watchdog(Slots(1, 1))

    assert watchdog.kill_if_overdue(cast("ExecutorHandle", executor), 1.0)

    assert executor.verdicts == {0: Cancelled(Run(0, 0))}


def test_while_a_cancel_is_open_the_worker_waits_for_its_end_and_else_for_nothing() -> None:
    executor = FakeExecutor(1, "one")
    cancelling, _, _ = make(executor)

    assert cancelling.timeout(0.0) is None
    executor.cancels.deadlines[0] = 5.0
    assert cancelling.timeout(0.0) == 5.0
    executor.link.has_unsent = False
    executor.cancels.wake(0.0)
    assert cancelling.timeout(0.5) == 0.5
    executor.verdicts = {}
    assert cancelling.timeout(0.5) is None
