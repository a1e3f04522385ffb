"""Interrupts hit the run that they are meant for, and nothing else, however they race with its end."""

import os
import random
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, cast

import pytest

from dibs.model.message import Message
from dibs.outcome import JobCancelled, JobTimeout
from dibs.worker.executor.ipc import SupervisorLink
from dibs.worker.executor.runs.alarms import Alarms
from dibs.worker.executor.runs.interrupters import MainThreadInterrupter, ThreadInterrupter, cancel
from dibs.worker.executor.runs.progress import ProgressSender
from dibs.worker.executor.runs.run_wrapper import FunctionWatch, Interrupter
from dibs.worker.frames import Frame, RecycleRequest
from tests.support.threadless import no_threads

ROUNDS = 60
#: Seconds that a run may take here.
LIMIT = 0.01


class FakeLink:
    """A line that only remembers what was said."""

    def __init__(self) -> None:
        self.sent: list[Frame] = []
        self.lost: frozenset[int] = frozenset()
        self.cancelled: frozenset[int] = frozenset()
        self.on_cancel: Callable[[], None] = lambda: None

    def send(self, *frames: Frame) -> None:
        self.sent += frames

    def cancel(self, number: int) -> None:
        """Read that a run is to end."""
        self.cancelled = frozenset([number])
        self.on_cancel()

    def poll(self) -> None:
        sum(range(200))  # long enough to be interrupted, were it not masked


def busy(seconds: float) -> str:
    """Work in Python for so long, and return."""
    end = time.perf_counter() + seconds
    while time.perf_counter() < end:
        sum(range(20))
    return "done"


def surround(
    link: FakeLink, interrupter: Interrupter, *, number: int = 1, timeout: float | None = None, **fields: Any
) -> FunctionWatch:
    """Return what surrounds a run on this thread."""
    message = Message(body=b"", queue="q", id="1", **fields)
    return FunctionWatch(
        cast("SupervisorLink", link),
        ProgressSender(cast("SupervisorLink", link), interrupter.alarms),
        number,
        message,
        timeout,
        interrupter=interrupter,
    )


@pytest.fixture
def link() -> FakeLink:
    return FakeLink()


@pytest.fixture
def main_thread(link: FakeLink) -> Iterator[Interrupter]:
    former = signal.getsignal(signal.SIGURG)
    yield MainThreadInterrupter(cast("SupervisorLink", link), Alarms())
    signal.signal(signal.SIGURG, former)


@pytest.fixture
def threads(link: FakeLink) -> Iterator[Interrupter]:
    former = signal.getsignal(signal.SIGURG)
    made = ThreadInterrupter(Alarms())
    made.listen(cast("SupervisorLink", link))
    yield made
    signal.signal(signal.SIGURG, former)


def in_threads(count: int, work: Callable[[int], None]) -> None:
    """Work in so many threads at a time."""
    made = [threading.Thread(target=work, args=(number,)) for number in range(count)]
    for thread in made:
        thread.start()
    for thread in made:
        thread.join()


def race(link: FakeLink, interrupter: Interrupter, chance: random.Random, *, first: int = 0) -> tuple[int, int]:
    """Run functions that end before and after their limit is reached; return how many were done and interrupted."""
    ends = [0, 0]
    for number in range(first, first + ROUNDS):
        watch = surround(link, interrupter, number=number, timeout=LIMIT)
        try:
            assert watch.call(busy, (LIMIT + chance.uniform(-0.3, 1.5) * LIMIT,), {}) == "done"
            ends[0] += 1
        except JobTimeout as error:
            assert "longer than its time limit of 0.01 s" in str(error)  # noqa: PT017 -- both ends are right
            ends[1] += 1
        busy(0.0002)  # not to be hit by what was meant for the run before
    return ends[0], ends[1]


def test_on_the_main_thread_an_interrupt_hits_its_run_or_nothing(link: FakeLink, main_thread: Interrupter) -> None:
    done, interrupted = race(link, main_thread, random.Random(1))

    assert done + interrupted == ROUNDS
    assert done > 0
    assert interrupted > 0
    assert RecycleRequest() not in link.sent


def test_on_threads_an_interrupt_hits_its_run_or_nothing(link: FakeLink, threads: Interrupter) -> None:
    ends: list[tuple[int, int]] = []

    in_threads(3, lambda seed: ends.append(race(link, threads, random.Random(seed), first=seed * ROUNDS)))

    assert len(ends) == 3, "an interrupt came outside of a run and ended its thread"
    assert sum(map(sum, ends)) == 3 * ROUNDS
    assert sum(interrupted for _, interrupted in ends) > 0
    assert RecycleRequest() in link.sent


def race_cancels(link: FakeLink, interrupter: Interrupter, chance: random.Random, *, first: int = 0) -> list[int]:
    """Cancel runs from another thread before, in and after them; return how many were done and cancelled."""
    ends = [0, 0]
    for number in range(first, first + ROUNDS):
        delay = LIMIT + chance.uniform(-0.5, 0.5) * LIMIT
        alarm = interrupter.alarms.set(delay, partial(cancel, interrupter.watches, frozenset([number])))
        watch = surround(link, interrupter, number=number)
        try:
            assert watch.call(busy, (LIMIT,), {}) == "done"
            ends[0] += 1
        except JobCancelled:
            assert watch.is_cancelled
            ends[1] += 1
        alarm.cancel()
        busy(0.0002)
    return ends


def test_on_the_main_thread_a_cancel_hits_its_run_or_nothing(link: FakeLink, main_thread: Interrupter) -> None:
    done, cancelled = race_cancels(link, main_thread, random.Random(2))

    assert done + cancelled == ROUNDS
    assert done > 0
    assert cancelled > 0


def test_on_threads_a_cancel_hits_its_run_or_nothing(link: FakeLink, threads: Interrupter) -> None:
    ends: list[list[int]] = []

    in_threads(3, lambda seed: ends.append(race_cancels(link, threads, random.Random(seed), first=seed * ROUNDS)))

    assert len(ends) == 3, "an interrupt came outside of a run and ended its thread"
    assert threads.watches == {}
    assert sum(map(sum, ends)) == 3 * ROUNDS
    assert sum(cancelled for _, cancelled in ends) > 0


@pytest.mark.parametrize("kind", ["main_thread", "threads"])
def test_a_run_that_was_cancelled_before_it_began_does_not_begin(
    link: FakeLink, kind: str, request: pytest.FixtureRequest
) -> None:
    interrupter: Interrupter = request.getfixturevalue(kind)
    link.cancelled = frozenset([1])
    seen: list[str] = []

    watch = surround(link, interrupter, number=1)
    with pytest.raises(JobCancelled):
        watch.call(seen.append, ("began",), {})
    surround(link, interrupter, number=2).call(seen.append, ("next",), {})

    assert watch.is_cancelled
    assert seen == ["next"]


@pytest.mark.parametrize("kind", ["main_thread", "threads"])
def test_a_function_that_swallows_the_interrupt_and_returns_has_returned(
    link: FakeLink, kind: str, request: pytest.FixtureRequest
) -> None:
    interrupter: Interrupter = request.getfixturevalue(kind)

    def swallow() -> str:
        reader = threading.Thread(target=link.cancel, args=(1,))
        try:
            reader.start()
            while True:
                sum(range(20))
        except JobCancelled:
            reader.join()
            link.cancel(1)  # said again, it is not raised again
            return "all the same"

    assert surround(link, interrupter, number=1).call(swallow, (), {}) == "all the same"
    assert not interrupter.watches


def test_a_signal_makes_the_main_thread_read_while_a_function_runs(link: FakeLink, main_thread: Interrupter) -> None:
    class Hidden(FakeLink):
        def poll(self) -> None:
            link.cancel(1)

    hidden = Hidden()
    interrupter = MainThreadInterrupter(cast("SupervisorLink", hidden), Alarms())
    link.on_cancel = lambda: cancel(interrupter.watches, link.cancelled)
    alarm = interrupter.alarms.set(0.05, lambda: os.kill(os.getpid(), signal.SIGURG))

    with pytest.raises(JobCancelled):
        surround(hidden, interrupter, number=1).call(time.sleep, (60,), {})

    alarm.cancel()
    assert main_thread.watches == {}


def test_what_is_masked_is_not_interrupted_and_the_interrupt_comes_behind_it(main_thread: Interrupter) -> None:
    begun = whole = 0

    class Looking(FakeLink):
        def poll(self) -> None:
            nonlocal begun, whole
            begun += 1
            busy(0.003)
            whole += 1

    def ask() -> None:
        while True:
            watch.is_lost()

    link = Looking()
    for number in range(50):
        watch = surround(link, main_thread, number=number, timeout=0.002)
        with pytest.raises(JobTimeout):
            watch.call(ask, (), {})

    assert begun == whole > 0
    assert link.sent == []


@pytest.mark.parametrize("kind", ["main_thread", "threads"])
def test_what_a_tasks_own_threads_say_never_interrupts_them_nor_holds_up_the_run(
    link: FakeLink, kind: str, request: pytest.FixtureRequest
) -> None:
    interrupter: Interrupter = request.getfixturevalue(kind)
    ends: list[str] = []

    def speak(watch: FunctionWatch, end: threading.Event) -> None:
        while not end.is_set():
            watch.is_lost()
            watch.log(["line"])
            watch.progress(1, None, "")
        ends.append("whole")

    for number in range(20):
        end = threading.Event()
        watch = surround(link, interrupter, number=number, timeout=0.005)
        speaker = threading.Thread(target=speak, args=(watch, end))
        speaker.start()
        with pytest.raises(JobTimeout):
            watch.call(busy, (60,), {})
        end.set()
        speaker.join()

    assert ends == ["whole"] * 20


def test_a_system_call_on_the_main_thread_is_interrupted(link: FakeLink, main_thread: Interrupter) -> None:
    watch = surround(link, main_thread, timeout=0.05)

    with pytest.raises(JobTimeout):
        watch.call(time.sleep, (60,), {})


def test_alarms_that_were_cancelled_take_no_room() -> None:
    alarms = Alarms()
    kept = [alarms.set(3600.0, lambda: None) for _ in range(300)]

    for _ in range(10_000):
        alarms.set(3600.0, lambda: None).cancel()

    assert len(alarms._due) <= 2 * len(kept)
    assert {id(alarm) for _, _, alarm in alarms._due} >= {id(alarm) for alarm in kept}


def test_an_alarm_that_was_cancelled_does_not_ring_and_others_ring_in_order() -> None:
    alarms, rung, last = Alarms(), list[str](), threading.Event()

    late = alarms.set(0.05, lambda: rung.append("late"))
    alarms.set(0.02, lambda: rung.append("second"))
    alarms.set(0.01, lambda: rung.append("first"))
    late.cancel()
    alarms.set(0.08, last.set)

    assert last.wait(20)
    assert rung == ["first", "second"]


def test_an_alarm_that_no_thread_was_to_be_had_for_is_not_the_last() -> None:
    alarms = Alarms()
    rung = threading.Event()

    with no_threads(), pytest.raises(RuntimeError):
        alarms.set(0.0, lambda: None)
    alarms.set(0.0, rung.set)

    assert rung.wait(20.0)


def test_a_tracer_still_works_after_an_interrupt_was_taken_back():
    """Python 3.11 loops for ever in a traced call while it expects an asynchronous exception."""
    script = (
        "import sys, threading, types\n"
        "from dibs.worker.executor.runs.interrupters import ThreadInterrupter\n"
        "ThreadInterrupter(None).settle(types.SimpleNamespace(is_raised=True, thread=threading.get_ident()))\n"
        "sys.settrace(lambda *_: None)\n"
        "(lambda: print('traced'))()\n"
    )

    ran = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, timeout=30, check=True)

    assert ran.stdout == "traced\n"
