"""The public calls that a task or a request makes, and a way to stop a call at any line of dibs that it executes."""

import asyncio
import contextlib
import dis
import functools
import sqlite3
from collections.abc import Callable
from pathlib import Path

import dibs
from dibs import Cron, Dibs, Limit, ResultPending, Stream, Unique
from dibs.brokers.sql.flows import cancel_backlog
from dibs.model.message import new_id
from tests.support.tracing import tracing
from tests.support.waiting import TIMEOUT

SOURCE = str(Path(dibs.__file__).parent)


def work(value: object = None) -> None:
    """A task that no worker runs."""


class Shop:
    """An app. Each method in `CALLS` prepares a call, and returns it with the ids of the jobs that it enqueues."""

    def __init__(self, url: str, app: Dibs | None = None) -> None:
        if url.startswith("amqp"):
            from dibs.brokers.rabbitmq.ledger import replies

            replies._QUIET = 0.001  # each read would wait for the answers of workers, and there are none
        cancel_backlog.BATCH = 1  # a flow of five jobs is then a large one
        self.url = url
        self.app = app or Dibs(url, handover_timeout=TIMEOUT)
        self.plain = self.app.task(name="plain")(work)
        self.single = self.app.task(name="single", unique=Unique(by="value"))(work)
        self.debounced = self.app.task(name="debounced", unique=Unique(by="value", debounce=3600))(work)
        self.covering = self.app.task(name="covering", limit=Limit("shop", ordered=True, covers_children=True))(work)
        self.app.queue("raw")
        self.app.queue("other")

    def check(self) -> None:
        """Enqueue, read and write as any other caller would."""
        job = self.plain.enqueue()
        assert job.info().id == job.id
        self.app.control.resume("other")

    def is_stored(self, job_id: str) -> bool:
        return job_id in self.app.broker.ledger.find([job_id])

    def enqueue(self):
        job_id = new_id()
        return self.plain.using(id=job_id).enqueue, [job_id]

    def aenqueue(self):
        job_id = new_id()
        return lambda: asyncio.run(self.plain.using(id=job_id).aenqueue()), [job_id]

    def enqueue_unique(self):
        return functools.partial(self.single.enqueue, new_id()), []

    def enqueue_covering(self):
        job_id = new_id()
        return self.covering.using(id=job_id).enqueue, [job_id]

    def end_debounce(self):
        key = new_id()
        self.debounced.enqueue(key)
        return functools.partial(self.debounced.using(debounce=0).enqueue, key), []

    def enqueue_many(self):
        calls = [self.plain.prepare(), self.plain.using(delay=60, tags={"shop": "1"}).prepare()]
        return functools.partial(self.app.enqueue_many, calls), [call.id for call in calls]

    def enqueue_flow(self):
        first = self.plain.prepare()
        last = self.plain.prepare(first.output)
        return functools.partial(self.app.enqueue_many, [last]), [first.id, last.id]

    def enqueue_in(self):
        calls = [self.plain.prepare(), self.plain.using(delay=60, tags={"shop": "1"}).prepare()]

        def call():
            with contextlib.closing(self._connect()) as connection:
                try:
                    self.app.enqueue_in(connection, calls)
                finally:
                    connection.commit()  # a program may catch the interruption

        return call, [call.id for call in calls]

    def send(self):
        return functools.partial(self.app.send, "raw", "text"), []

    def info(self):
        return self.plain.enqueue().info, []

    def watch(self):
        return functools.partial(next, self.plain.enqueue().watch()), []

    def stream(self):
        job = self.plain.enqueue()

        def call():
            with contextlib.suppress(ResultPending):
                next(job.stream(Stream[str]("words"), timeout=0))

        return call, []

    def result(self):
        job = self.plain.enqueue()

        def call():
            with contextlib.suppress(ResultPending):
                job.result(0.001)

        return call, []

    def cancel(self):
        return self.plain.enqueue().cancel, []

    def cancel_in_batches(self):
        return self.plain.enqueue([self.plain.prepare().output for _ in range(4)]).cancel, []

    def cancel_by_filter(self):
        tags = {"order": new_id()}
        self.plain.using(tags=tags).enqueue()
        return functools.partial(self.app.control.cancel, tags=tags), []

    def retry(self):
        return functools.partial(self.app.control.retry, self.debounced.enqueue(new_id()).id), []

    def resume_limit(self):
        return functools.partial(self.app.control.resume_limit, "shop"), []

    def pause(self):
        return functools.partial(self.app.control.pause, "other"), []

    def queues(self):
        return self.app.control.queues, []

    def schedule(self):
        return functools.partial(
            self.app.schedules.put, "nightly", Cron("0 3 * * *", zone="UTC"), self.plain.prepare()
        ), []

    def first_use(self):
        self.app.close()
        return self.enqueue()

    def _connect(self):
        if self.url.startswith("sqlite"):
            return sqlite3.connect(self.app.broker.location)
        import psycopg

        return psycopg.connect(self.url)


CALLS = [name for name in vars(Shop) if not name.startswith("_") and name not in {"check", "is_stored"}]


def calls_of(url: str) -> list[str]:
    """Return the names of the calls that this broker supports."""
    return [name for name in CALLS if name != "enqueue_in" or url.startswith(("sqlite", "postgres"))]


def run_until(call: Callable[[], object], point: int, action: Callable[[str], None]) -> int:
    """Make a call, and run `action` with the place of its line number `point`. Return the number of lines so far.

    The lines are those of dibs, and those of `contextlib` through which dibs enters and leaves its blocks.
    """
    count, traced = 0, contextlib.ExitStack()

    def on_line(frame, event, _):
        nonlocal count
        if event == "line" and frame.f_lasti not in _unreachable(frame.f_code):
            count += 1
            if count == point:
                traced.close()
                action(f"{frame.f_code.co_filename.removeprefix(SOURCE)}:{frame.f_lineno}")
        return on_line

    def on_call(frame, *_):
        if frame.f_code.co_filename == contextlib.__file__:
            frame = frame.f_back
        return on_line if frame.f_code.co_filename.startswith(SOURCE) else None

    def contained():
        """An interrupted `except` block can leave its exception set. A generator keeps that from later tests."""
        yield call()

    with traced:
        traced.enter_context(tracing(on_call))
        list(contained())
    return count


def points_of(prepare: Callable[[], tuple]) -> range:
    """Return the numbers of all lines of a call."""
    prepare()[0]()  # the first one imports and declares
    return range(1, run_until(prepare()[0], 0, print) + 1)


@functools.cache
def _unreachable(code) -> set[int]:
    """Return the offsets at which only a trace function can raise: before `try:`, and before a block's `__exit__`.

    Python runs no signal handler and raises no asynchronous exception there, so its compiler protects neither.
    """
    steps = list(dis.get_instructions(code))
    entered = {step.positions for step in steps if step.opname in {"BEFORE_WITH", "WITH_EXCEPT_START"}}
    return {
        step.offset
        for step in steps
        if step.opname in {"NOP", "PUSH_EXC_INFO"} or (step.positions in entered and step.opname != "BEFORE_WITH")
    }
