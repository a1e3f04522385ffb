"""Which executor runs which delivery, and who is guilty when one dies. No process is started here."""

import time
from types import SimpleNamespace
from typing import Any, cast

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from dibs.model.checkpoints import SavedSteps
from dibs.model.headers import STEPS
from dibs.model.keys import KEYS
from dibs.model.message import Delivery, Message
from dibs.outcome import Dead, Outcome, Released, RetryIn, Run
from dibs.worker.supervisor.crashes import CRASH_LIMIT, OF_ANY_CAUSE, OF_DEATHS, RedeliveryLimits
from dibs.worker.supervisor.executors.executor_process import ExecutorExit
from dibs.worker.supervisor.executors.handle import ExecutorHandle
from dibs.worker.supervisor.executors.lifecycle import Lifecycle
from dibs.worker.supervisor.prefetch import PrefetchWindow
from dibs.worker.supervisor.slots import Slots

KILLED = ExecutorExit(-9, 1024 * 1024)


class FakeExecutor:
    """An executor that only remembers what it was given."""

    take_all = ExecutorHandle.take_all

    def __init__(self, slots: int, *, is_ready: bool = True) -> None:
        self.slots = slots
        self.window = PrefetchWindow(slots)
        self.running: dict[int, Delivery] = {}
        self.lifecycle = Lifecycle(1)
        self.lifecycle.is_ready = is_ready
        self.verdicts: dict[int, Outcome] | None = None
        self.cancels = SimpleNamespace(deadlines={})

    def run_of(self, number: int) -> Run:
        return Run(number, number + 1)

    def start(self, numbers, deliveries):
        self.running |= {next(numbers): delivery for delivery in deliveries}

    def finish(self, *numbers: int) -> list[Delivery]:
        return [self.running.pop(number) for number in numbers]

    @property
    def room(self) -> int:
        return max(0, self.window.size - len(self.running))

    @property
    def ids(self) -> list[str]:
        return [delivery.message.id for delivery in self.running.values()]


def make(slots: int, executors: int, most: int | None = None) -> tuple[Slots, list[FakeExecutor]]:
    made = Slots(slots, executors, most)
    fakes = [FakeExecutor(slots) for _ in range(executors)]
    made.executors.extend(cast("list[ExecutorHandle]", fakes))
    return made, fakes


def delivery(name: str, **fields: Any) -> Delivery:
    return Delivery(message=Message(body=b"", queue="q", id=name, task="t", **fields), receipt=name)


def finish(slots: Slots, executor: FakeExecutor, name: str) -> Delivery:
    (number,) = (number for number, held in executor.running.items() if held.message.id == name)
    return slots.finish(cast("ExecutorHandle", executor), number)[0]


def bury(slots: Slots, executor: FakeExecutor) -> list[tuple[Delivery, Outcome]]:
    return slots.bury(cast("ExecutorHandle", executor), KILLED)


def retire(slots: Slots) -> list[Any]:
    return [*slots.retire()]


def replace(slots: Slots) -> FakeExecutor:
    """Start a new executor, ready at once."""
    executor = FakeExecutor(slots._slots)
    slots.executors.append(cast("ExecutorHandle", executor))
    slots.start_suspects()
    return executor


def test_an_executor_that_is_not_ready_has_no_room() -> None:
    slots, (executor,) = make(3, 1)
    executor.lifecycle.is_ready = False

    assert slots.free == 0
    executor.lifecycle.is_ready = True
    assert slots.free == 3


def test_the_emptiest_executor_gets_the_next_delivery() -> None:
    slots, executors = make(3, 3)

    slots.assign([delivery(str(number)) for number in range(7)])

    assert sorted(len(executor.running) for executor in executors) == [2, 2, 3]
    assert slots.free == 2
    assert len(slots.running) == 7
    assert not slots.is_idle


def test_a_finished_run_frees_its_slot() -> None:
    slots, (executor,) = make(1, 1)
    slots.assign([delivery("a")])

    assert finish(slots, executor, "a").message.id == "a"

    assert (slots.free, slots.is_idle, slots.running) == (1, True, [])


def test_a_job_that_was_alone_is_guilty_and_loses_no_attempt() -> None:
    slots, (executor,) = make(4, 1)
    slots.assign([delivery("a", attempt=2, crashes=1)])

    ((held, outcome),) = bury(slots, executor)

    assert held.message.id == "a"
    assert isinstance(outcome, RetryIn)
    assert (outcome.delay, outcome.message.attempt, outcome.message.crashes) == (0, 2, 2)
    assert "Crash 2 of 3. The executor died while it ran this job: signal 9 (SIGKILL)" in (
        outcome.message.error or ""
    )
    assert slots.executors == []


def test_after_its_last_crash_a_job_is_buried() -> None:
    slots, (executor,) = make(1, 1)
    slots.assign([delivery("a", crashes=CRASH_LIMIT - 1)])

    ((_, outcome),) = bury(slots, executor)

    assert isinstance(outcome, Dead)
    assert outcome.reason == "crashed"
    assert "SIGKILL" in outcome.error


def test_of_several_each_runs_alone_until_the_guilty_one_is_found() -> None:
    slots, (executor,) = make(3, 1)
    slots.assign([delivery(name) for name in ("innocent", "guilty", "unlucky")])

    assert bury(slots, executor) == []

    executor = replace(slots)
    assert (executor.ids, len(slots.running)) == (["innocent"], 3)
    assert finish(slots, executor, "innocent").message.attempt == 1
    assert executor.ids == ["guilty"]
    ((held, outcome),) = bury(slots, executor)
    assert isinstance(outcome, RetryIn)
    assert (held.message.id, outcome.message.crashes) == ("guilty", 1)
    executor = replace(slots)
    assert executor.ids == ["unlucky"]
    assert finish(slots, executor, "unlucky").message.crashes == 0
    assert (slots.free, slots.is_idle) == (3, True)


def test_the_other_executors_go_on_while_suspects_are_tried() -> None:
    slots, (dying, other) = make(2, 2)
    slots.assign([delivery(name) for name in "abcd"])
    suspects = dying.ids

    bury(slots, dying)
    executor = replace(slots)

    assert executor.ids == suspects[:1]
    assert executor.lifecycle.is_quarantine
    finish(slots, other, other.ids[0])
    slots.assign([delivery("new")] * min(1, slots.free))
    assert executor.ids == suspects[:1]


def test_several_suspects_are_tried_at_once_where_there_are_executors_for_it() -> None:
    slots, (dying, other) = make(2, 2)
    slots.assign([delivery(name) for name in "abcd"])
    suspects, others = dying.ids, other.ids

    bury(slots, dying)
    finish(slots, other, others[0])
    finish(slots, other, others[1])
    executor = replace(slots)

    assert {*executor.ids, *other.ids} == set(suspects)


def came_back(name: str, returns: int | None, **fields: Any) -> Delivery:
    """Return a delivery that came back without an outcome so often."""
    return Delivery(message=delivery(name, **fields).message, receipt=name, returns=returns)


@pytest.mark.parametrize("limits", [OF_DEATHS, OF_ANY_CAUSE])
def test_a_job_that_comes_back_again_and_again_is_marked_before_it_runs(limits: RedeliveryLimits) -> None:
    slots, (executor,) = make(2, 1)
    slots.returns = limits

    assert slots.assign([came_back("a", limits.suspect - 1)]) == []
    assert executor.ids == ["a"]
    ((held, outcome),) = slots.assign([came_back("b", limits.suspect)])

    assert (executor.ids, held.message.id) == (["a"], "b")
    assert isinstance(outcome, RetryIn)
    assert outcome.message == delivery("b", is_suspect=True).message


def test_where_nobody_counts_what_comes_back_is_no_suspect() -> None:
    slots, (executor,) = make(2, 1)

    assert slots.assign([came_back("a", None)]) == []

    assert executor.ids == ["a"]


def test_a_worker_that_died_with_a_marked_job_is_put_down_to_it() -> None:
    slots, (executor,) = make(2, 1)

    ((_, second),) = slots.assign([came_back("a", 1, is_suspect=True, crashes=1)])
    ((_, third),) = slots.assign([came_back("a", None, is_suspect=True, crashes=2)])

    assert executor.ids == []
    assert isinstance(second, RetryIn)
    assert (second.message.crashes, second.message.attempt, second.message.is_suspect) == (2, 1, True)
    assert isinstance(third, Dead)
    assert (third.reason, third.crashes) == ("crashed", 3)
    assert third.error == "Crash 3 of 3. The worker died while this job ran alone; the cause is unknown."


def test_a_marked_job_may_come_back_once_where_all_returns_are_counted() -> None:
    slots, (executor,) = make(2, 1)
    slots.returns = OF_ANY_CAUSE

    assert slots.assign([came_back("a", 1, is_suspect=True)]) == []
    ((held, outcome),) = slots.assign([came_back("b", 2, is_suspect=True)])

    assert (executor.ids, held.message.id) == (["a"], "b")
    assert isinstance(outcome, RetryIn)
    assert outcome.message.crashes == 1


def test_a_marked_job_that_did_not_come_back_runs_alone() -> None:
    slots, (one, two) = make(2, 2)

    assert slots.assign([delivery("suspect", is_suspect=True), delivery("a")]) == []

    assert sorted([one.ids, two.ids]) == [["a"], ["suspect"]]


def test_what_comes_with_a_marked_job_finds_its_executor() -> None:
    slots, (executor,) = make(2, 1)

    ended = slots.assign([delivery("suspect", is_suspect=True), delivery("good")])

    assert executor.ids == ["good"]
    assert [held.message.id for held, _ in ended] == ["suspect"]


def test_two_marked_jobs_never_run_in_one_worker() -> None:
    slots, (one, two) = make(2, 2)
    slots.assign([delivery("suspect", is_suspect=True)])

    ((late, outcome),) = slots.assign([delivery("second", is_suspect=True), delivery("good")])

    assert sorted([one.ids, two.ids]) == [["good"], ["suspect"]]
    assert isinstance(outcome, RetryIn)
    assert outcome.message == late.message
    assert outcome.delay > 0


@pytest.mark.parametrize("count", [1, 2])
def test_a_marked_job_is_started_at_once_or_put_off_and_an_executor_kept_for_it(count: int) -> None:
    slots, (busy,) = make(count, 1)
    slots.assign([delivery("busy")])

    ended = slots.assign([delivery("suspect", is_suspect=True)])

    assert [held.message.id for held, _ in ended] == ["suspect"]
    assert slots.lacks_quarantine
    extra = FakeExecutor(count)
    extra.lifecycle.is_quarantine = True
    slots.executors.append(cast("ExecutorHandle", extra))
    slots.start_suspects()
    assert extra.lifecycle.is_quarantine
    assert not slots.lacks_executors
    assert slots.assign([delivery("suspect", is_suspect=True)]) == []
    assert (busy.ids, extra.ids) == (["busy"], ["suspect"])


def test_where_outcomes_are_confirmed_later_a_suspect_does_not_start_while_others_go_back() -> None:
    slots, (executor,) = make(2, 1)
    slots.returns = OF_ANY_CAUSE
    slots.has_atomic_settle = False

    together = slots.assign([delivery("killer", is_suspect=True), delivery("good", is_suspect=True)])
    beside = slots.assign([delivery("killer", is_suspect=True), came_back("good", 2, is_suspect=True)])

    assert sorted(held.message.id for held, _ in together) == ["good", "killer"]
    assert sorted(held.message.id for held, _ in beside) == ["good", "killer"]
    assert executor.ids == []
    assert slots.assign([delivery("killer", is_suspect=True)]) == []
    assert executor.ids == ["killer"]


def test_of_those_beside_a_run_that_its_executor_was_killed_for_none_is_suspect() -> None:
    slots, (executor,) = make(3, 1)
    slots.assign([delivery(name) for name in "abc"])
    guilty = next(number for number, held in executor.running.items() if held.message.id == "b")
    verdict = Dead("failed", "too long")

    executor.verdicts = {guilty: verdict}

    ended = {held.message.id: outcome for held, outcome in bury(slots, executor)}
    assert ended == {"a": Released(), "b": verdict, "c": Released()}
    assert slots.is_idle


def test_a_worn_executor_goes_on_until_its_successor_is_there() -> None:
    slots, (worn, other) = make(2, 2)
    slots.assign([delivery(name) for name in "ab"])
    worn.lifecycle.worn_by = "memory"

    assert slots.lacks_executors
    assert retire(slots) == []
    successor = FakeExecutor(2, is_ready=False)
    slots.executors.append(cast("ExecutorHandle", successor))
    assert (slots.lacks_executors, retire(slots), slots.free) == (False, [], 2)
    successor.lifecycle.is_ready = True
    assert retire(slots) == [worn]

    slots.assign([delivery(name) for name in "cde"])
    assert (len(worn.ids), len(other.ids), len(successor.ids)) == (1, 2, 2)
    assert not slots.lacks_executors


def test_of_one_executor_more_there_is_room_as_soon_as_it_is_there() -> None:
    slots, _ = make(2, 1)

    assert slots.resize(1)

    assert slots.lacks_executors
    replace(slots)
    assert (slots.total, slots.free, slots.lacks_executors, retire(slots)) == (4, 4, False, [])


def test_of_one_executor_fewer_an_idle_one_goes_first() -> None:
    slots, (busy, idle) = make(1, 2)
    slots.assign([delivery("a")])
    busy, idle = sorted([busy, idle], key=lambda executor: not executor.running)

    assert slots.resize(-1)

    assert retire(slots) == [idle]
    assert retire(slots) == []
    assert (slots.total, slots.free) == (1, 0)
    assert not slots.resize(-1)
    assert retire(slots) == []


def test_where_all_are_busy_the_one_with_the_least_in_hand_gets_nothing_more() -> None:
    slots, executors = make(3, 2)
    slots.assign([delivery(name) for name in "abc"])
    least = min(executors, key=lambda executor: len(executor.running))

    slots.resize(-1)

    assert retire(slots) == [least]
    assert slots.free == 1
    assert not slots.lacks_executors


def test_a_signal_that_is_taken_back_retires_nobody() -> None:
    slots, _ = make(1, 2)
    slots.assign([delivery(name) for name in "ab"])

    slots.resize(-1)
    slots.resize(1)

    assert retire(slots) == []
    assert slots.total == 2


def test_worn_executors_are_replaced_one_after_the_other() -> None:
    slots, (one, two) = make(1, 2)
    one.lifecycle.worn_by = two.lifecycle.worn_by = "memory"

    first = FakeExecutor(1)
    slots.executors.append(cast("ExecutorHandle", first))

    assert not slots.lacks_executors
    (retired,) = retire(slots)
    second = FakeExecutor(1)
    slots.executors.append(cast("ExecutorHandle", second))
    assert [retired, *retire(slots)] == [one, two]
    assert not slots.lacks_executors


def test_a_job_that_killed_before_runs_alone() -> None:
    slots, (one, two) = make(2, 2)

    slots.assign([delivery("killer", crashes=1), delivery("good")])

    alone = one if one.ids == ["killer"] else two
    assert alone.ids == ["killer"]
    assert alone.lifecycle.is_quarantine
    assert slots.free == 1


def test_a_suspect_that_finds_no_empty_executor_gets_one_more_and_holds_nobody_up() -> None:
    slots, (busy,) = make(3, 1)
    slots.assign([delivery("hours long")])

    slots.assign([delivery("killer", crashes=1)])

    assert slots.lacks_quarantine
    assert slots.lacks_executors
    extra = FakeExecutor(3)
    extra.lifecycle.is_quarantine = True
    slots.executors.append(cast("ExecutorHandle", extra))
    slots.start_suspects()
    assert (busy.ids, extra.ids) == (["hours long"], ["killer"])
    assert (slots.lacks_executors, slots.free, retire(slots)) == (False, 2, [])
    finish(slots, extra, "killer")
    assert retire(slots) == [extra]
    assert (slots.lacks_executors, slots.free) == (False, 2)


def test_an_executor_that_runs_empty_takes_the_suspect() -> None:
    slots, (executor,) = make(2, 1)
    slots.assign([delivery("good"), delivery("killer", crashes=1)])

    finish(slots, executor, "good")

    assert executor.ids == ["killer"]
    finish(slots, executor, "killer")
    assert slots.free == 2


def test_where_each_job_runs_alone_anyway_nobody_waits() -> None:
    slots, executors = make(1, 2)

    slots.assign([delivery("killer", crashes=2), delivery("good")])

    assert sorted(executor.ids for executor in executors) == [["good"], ["killer"]]


def test_clearing_returns_all_that_is_held() -> None:
    slots, (executor,) = make(2, 1)
    slots.assign([delivery("a"), delivery("b")])
    bury(slots, executor)
    replace(slots)

    assert {held.message.id for held in slots.clear()} == {"a", "b"}

    assert (slots.running, slots.is_idle) == ([], True)


@pytest.mark.parametrize(
    ("death", "said"),
    [
        (ExecutorExit(-11, 5 * 1024 * 1024), "signal 11 (SIGSEGV), peak memory 5 MiB"),
        (ExecutorExit(-64, 0), "signal 64 (SIGRTMAX)"),
        (ExecutorExit(3, 0), "exit status 3"),
        (ExecutorExit(0, 0), "exit status 0"),
        (ExecutorExit(0xC0000005, 0), "exit status 0xC0000005"),
    ],
)
def test_a_death_says_its_cause(death: ExecutorExit, said: str) -> None:
    assert said in str(death)


class AnyLife(RuleBasedStateMachine):
    """Whatever happens: nothing is lost, nothing runs twice, no executor is over-filled, suspects are alone."""

    SLOTS = 3

    def __init__(self) -> None:
        super().__init__()
        self.slots, fakes = make(self.SLOTS, 2)
        self.executors = fakes
        self.held: set[str] = set()
        self.made = 0

    @precondition(lambda self: self.slots.free)
    @rule(data=st.data(), crashes=st.sampled_from([0, 0, 0, 1]))
    def receive(self, data: st.DataObject, crashes: int) -> None:
        names = [str(self.made + number) for number in range(data.draw(st.integers(1, self.slots.free)))]
        self.made += len(names)
        self.held |= set(names)
        self.slots.assign([delivery(name, crashes=crashes) for name in names])

    @precondition(lambda self: any(executor.running for executor in self.executors))
    @rule(data=st.data())
    def end(self, data: st.DataObject) -> None:
        executor = data.draw(st.sampled_from([executor for executor in self.executors if executor.running]))
        name = data.draw(st.sampled_from(executor.ids))
        self.held.remove(finish(self.slots, executor, name).message.id)

    @precondition(lambda self: self.executors)
    @rule(data=st.data())
    def die(self, data: st.DataObject) -> None:
        executor = data.draw(st.sampled_from(self.executors))
        self.executors.remove(executor)
        was_alone = len(executor.running) == 1
        outcomes = bury(self.slots, executor)
        assert bool(outcomes) == was_alone
        self.held -= {held.message.id for held, _ in outcomes}
        fresh = FakeExecutor(self.SLOTS, is_ready=False)
        self.executors.append(fresh)
        self.slots.executors.append(cast("ExecutorHandle", fresh))

    @precondition(lambda self: not all(executor.lifecycle.is_ready for executor in self.executors))
    @rule()
    def become_ready(self) -> None:
        next(executor for executor in self.executors if not executor.lifecycle.is_ready).lifecycle.mark_ready()
        self.slots.start_suspects()

    @invariant()
    def nothing_is_lost_and_nothing_is_held_twice(self) -> None:
        ids = [held.message.id for held in self.slots.running]
        assert sorted(ids) == sorted(self.held)
        assert self.slots.is_idle == (not self.held)

    @invariant()
    def no_executor_has_more_than_its_slots(self) -> None:
        assert all(len(executor.running) <= self.SLOTS for executor in self.executors)
        room = sum(
            self.SLOTS - len(c.running)
            for c in self.executors
            if c.lifecycle.is_ready and not c.lifecycle.is_quarantine
        )
        assert 0 <= self.slots.free <= room

    @invariant()
    def a_job_that_killed_before_is_alone(self) -> None:
        for executor in self.executors:
            if any(held.message.crashes for held in executor.running.values()):
                assert len(executor.running) == 1

    def teardown(self) -> None:
        """All that waits gets its turn in the end."""
        while not all(executor.lifecycle.is_ready for executor in self.executors):
            self.become_ready()
        for _ in range(len(self.held)):
            executor = next(executor for executor in self.executors if executor.running)
            self.held.remove(finish(self.slots, executor, executor.ids[0]).message.id)
        assert self.slots.is_idle
        assert self.slots.free == self.SLOTS * len(self.executors)


TestAnyLife = AnyLife.TestCase
TestAnyLife.settings = settings(max_examples=60, stateful_step_count=30, deadline=None)


def test_a_suspect_with_a_rate_goes_back_to_the_broker_and_finds_a_free_executor_at_its_next_start(monkeypatch):
    slots, (executor,) = make(4, 1)
    limited, hourly = {"limit": "api", "running": 2}, {"limit": "web", "rate": 1, "per": 3_600_000}
    slots.assign([delivery("a", headers={KEYS: limited}), delivery("b", headers={KEYS: hourly})])

    ((held, outcome),) = bury(slots, executor)

    again = outcome.message
    assert (held.message.id, again.attempt, again.crashes, again.is_suspect) == ("b", 1, 0, True)
    quarantine = replace(slots)
    finish(slots, quarantine, "a")
    in_an_hour = time.monotonic() + 3600
    monkeypatch.setattr("dibs.worker.supervisor.slots.time", SimpleNamespace(monotonic=lambda: in_an_hour))
    slots.start_suspects()
    assert slots.free == 0
    assert slots.assign([Delivery(message=again, receipt="again")]) == []
    assert quarantine.ids == ["b"]


def test_each_executor_gets_its_share_of_a_batch_at_once(monkeypatch):
    slots, executors = make(2, 3)
    shares = []
    monkeypatch.setattr(FakeExecutor, "start", lambda _, __, share: shares.append([each.receipt for each in share]))
    executors[0].running[0] = delivery("old")

    slots.assign([delivery(name) for name in "abcde"])

    assert shares == [["c"], ["a", "d"], ["b", "e"]]


def test_a_large_batch_is_shared_in_pieces_that_fit_the_room():
    slots, (wide, narrow) = make(1, 2)
    wide.window.size, narrow.window.size = 700, 130

    slots.assign([delivery(str(number)) for number in range(830)])

    assert (len(wide.ids), len(narrow.ids)) == (700, 130)
    assert wide.ids[:200] == [str(number) for number in range(200)]
    assert sorted(map(int, wide.ids + narrow.ids)) == list(range(830))


@pytest.mark.parametrize(("limits", "started"), [(OF_DEATHS, 1), (OF_ANY_CAUSE, 100)])
def test_the_jobs_of_a_dead_worker_are_not_prefetched(limits, started):
    slots, (executor,) = make(1, 1)
    slots.returns, executor.window.size = limits, 100
    returned = [Delivery(message=delivery(str(number)).message, receipt=number, returns=1) for number in range(100)]

    ended = slots.assign(returned)

    assert list(executor.running.values()) == returned[:started]
    assert ended == [(each, Released()) for each in returned[started:]]
    assert executor.window.size == started


def test_after_a_recall_the_first_jobs_of_a_backlog_go_to_different_executors():
    slots, (stalled, *others) = make(1, 4)
    slots.assign([delivery("long")])
    for executor in others:
        executor.window.size = 100

    slots.assign([delivery(str(number)) for number in range(200)])

    assert stalled.ids == ["long"]
    assert [executor.ids[0] for executor in others] == ["0", "1", "2"]


def test_a_suspect_with_steps_goes_back_to_the_broker_which_first_stores_them():
    slots, (executor,) = make(slots=3, executors=1)
    counted, marked = SavedSteps(count=1).encode(), SavedSteps(uncounted_since=1).encode()
    slots.assign([delivery("steps", headers={STEPS: counted}), delivery("redelivered", headers={STEPS: marked})])

    ((requeued, outcome),) = bury(slots, executor)

    assert (requeued.receipt, outcome.message.is_suspect, outcome.message.headers) == (
        "steps",
        True,
        {STEPS: counted},
    )


@pytest.mark.parametrize("fields", [{"crashes": 1}, {"is_suspect": True}], ids=str)
def test_a_full_worker_drains_its_least_busy_executor_for_a_suspect(fields):
    slots, (first, second) = make(4, 2, most=2)
    slots.assign([delivery(name) for name in "abc"])

    assert slots.assign([delivery("suspect", **fields)]) == []
    slots.drain_for_suspects()
    assert slots.free == 2
    slots.assign([delivery("d")])
    finish(slots, second, "b")

    assert (first.ids, second.ids) == (["a", "c", "d"], ["suspect"])
    finish(slots, second, "suspect")
    assert (slots.is_steady, slots.free) == (True, 5)


def test_an_executor_stops_draining_when_its_suspect_is_cancelled():
    slots, _ = make(4, 1, most=1)
    slots.assign([delivery("long"), delivery("suspect", crashes=1)])
    slots.drain_for_suspects()

    slots.take_suspects({"suspect"})
    assert not slots.is_steady
    slots.drain_for_suspects()

    assert (slots.is_steady, slots.free) == (True, 3)


def test_with_a_bound_no_executor_is_kept_free_for_a_postponed_suspect():
    slots, _ = make(4, 1, most=1)

    ended = slots.assign([delivery(name, is_suspect=True) for name in "ab"])

    assert [each.message.id for each, _ in ended] == ["b"]
    finish(slots, slots.executors[0], "a")
    assert slots.free == 4


def test_a_full_worker_retires_one_worn_executor_at_a_time():
    slots, executors = make(4, 2, most=2)
    slots.assign([delivery(name) for name in "ab"])
    for executor in executors:
        executor.lifecycle.wear_out("a test")

    assert [slots.retire(), slots.retire()] == [executors[:1], []]
