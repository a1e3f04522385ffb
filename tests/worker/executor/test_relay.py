"""Threads that take turns at jobs: one of them alone while jobs are short, all of them as soon as one is not."""

import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace
from typing import cast

from dibs.model.message import Message
from dibs.worker.executor.ipc import SupervisorLink
from dibs.worker.executor.pools import thread_pool
from dibs.worker.executor.pools.thread_pool import Relay, SlotThread
from dibs.worker.frames import Start
from tests.support.waiting import TIMEOUT, until

SLOTS = 8


class FakeLink:
    """A link whose frames and permits come from this process."""

    def __init__(self) -> None:
        self.starts: deque[Start] = deque()
        self._news = threading.Condition()
        self.is_stopped = False
        #: How many threads wait for news.
        self.waiting = 0

    def put(self, count: int) -> None:
        """Let so many jobs come at once."""
        with self._news:
            self.starts += [Start(number, 0, Message(body=b"", queue="q", id="1")) for number in range(count)]
            self._news.notify_all()

    def stop(self) -> None:
        """Say that no job will follow."""
        with self._news:
            self.is_stopped = True
            self._news.notify_all()

    def take(self) -> Start | None:
        time.sleep(0)  # lets go of the interpreter, as reading a permit does
        return self.starts.popleft() if self.starts else None

    def wait(self, timeout: float | None = None) -> bool:
        with self._news:
            self.waiting += timeout is None
            has_come = self._news.wait_for(lambda: bool(self.starts) or self.is_stopped, timeout or TIMEOUT)
            self.waiting -= timeout is None
        return has_come


class Crew:
    """Threads that run the jobs of one link, and remember which of them ran each job."""

    def __init__(self, link: FakeLink) -> None:
        self.link = link
        #: What a job does.
        self.work: Callable[[], object] = bool
        self.ran_by: list[int] = []
        self._relay = Relay(cast("SupervisorLink", link))
        self.threads = [threading.Thread(target=self._serve) for _ in range(SLOTS)]

    def _serve(self) -> None:
        runner = SlotThread(self._relay)
        while runner.take() is not None:
            self.work()
            self.ran_by.append(threading.get_ident())

    def has_run(self, count: int) -> bool:
        """Tell whether so many jobs have ended, and all threads wait for more."""
        return len(self.ran_by) == count and self.link.waiting == 1


@contextmanager
def crew() -> Iterator[Crew]:
    """Yield threads at work; they have ended when the block has."""
    made = Crew(FakeLink())
    for thread in made.threads:
        thread.start()
    try:
        yield made
    finally:
        made.link.stop()
        for thread in made.threads:
            thread.join(TIMEOUT)
        assert not any(thread.is_alive() for thread in made.threads)


def changes(ran_by: list[int]) -> int:
    """Return how often a job was run by another thread than the one before."""
    return sum(one != other for one, other in pairwise(ran_by))


def test_short_jobs_are_run_by_one_thread_after_the_other() -> None:
    with crew() as threads:
        threads.link.put(4000)
        until(lambda: threads.has_run(4000))

        assert changes(threads.ran_by) <= 4000 / 2  # some: a job takes long where another program has the processor


def test_jobs_that_wait_for_each_other_run_all_at_once_behind_short_ones() -> None:
    all_at_once = threading.Barrier(SLOTS)

    with crew() as threads:
        for _ in range(5):
            threads.work = bool
            threads.link.put(1000)
            until(lambda: threads.has_run(1000))
            threads.work = lambda: all_at_once.wait(TIMEOUT)

            threads.link.put(SLOTS)  # unless they all run, none of them ends

            until(lambda: threads.has_run(1000 + SLOTS))
            threads.ran_by.clear()


def test_a_job_that_is_long_among_short_ones_holds_none_of_them_up() -> None:
    is_over = threading.Event()
    numbers = iter(range(10_000))

    with crew() as threads:
        threads.work = lambda: next(numbers) % 1000 == 500 and is_over.wait(TIMEOUT)
        threads.link.put(5000)

        until(lambda: len(threads.ran_by) == 4995)
        is_over.set()

        until(lambda: threads.has_run(5000))


def test_one_thread_tries_ever_more_rarely_while_jobs_are_long_and_goes_on_when_they_are_short() -> None:
    relay, tries = Relay(cast("SupervisorLink", FakeLink())), 0
    for ms in range(10_000):
        if relay.trusts(ms / 1000):
            tries += 1
            relay.judge(0.003, ms / 1000)
    assert 10 <= tries <= 20

    now = 11.0
    for _ in range(200):
        assert relay.trusts(now)
        relay.judge(0.00002, now)
    relay.judge(0.0005, now)  # another program had the processor

    assert relay.trusts(now)


def test_threads_that_wait_for_jobs_sleep() -> None:
    with crew() as threads:
        threads.link.put(1000)
        until(lambda: threads.has_run(1000))
        until(lambda: _switches(threads) == _switches(threads, after=0.05))

        before = _switches(threads)
        after = _switches(threads, after=0.2)

        assert after == before


def _switches(threads: Crew, *, after: float = 0.0) -> int:
    """Return how often, so many seconds later, the threads will have gone to sleep."""
    threading.Event().wait(after)
    count = 0
    for thread in threads.threads:
        for line in Path(f"/proc/self/task/{thread.native_id}/status").read_text().splitlines():
            if line.startswith("voluntary_ctxt_switches"):
                count += int(line.split()[1])
    return count


def test_the_watcher_checks_less_often_while_no_job_is_long(monkeypatch):
    waits = []

    def acquire(timeout):
        waits.append(timeout)
        return sum(waits) >= 1.0

    monkeypatch.setattr(thread_pool, "time", SimpleNamespace(monotonic=lambda: sum(waits)))
    watched = Relay(FakeLink())
    watched.baton = SimpleNamespace(acquire=acquire)

    watched.wait_for_baton()

    assert waits[:10] == [0.001] * 10
    assert max(waits) == 0.008
    assert len(waits) < 200
