"""The script of `dibs demo`: which jobs are enqueued, which worker is killed and when, and what is shown."""

import logging
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from types import FrameType

from dibs.brokers import connect
from dibs.brokers.contract import Broker
from dibs.brokers.url import scheme_of
from dibs.errors import UsageError
from dibs.model.selection import EVERY
from dibs.model.url import of_file
from dibs.system.processes import is_running, open_paths
from dibs.system.signals import HANG_UP
from dibs.tools.demo.fleet import Fleet
from dibs.tools.demo.history import DemoHistory, DemoRun, Kill, Sent, collect
from dibs.tools.demo.tasks import NAMESPACE, QUEUE, RELEASE, VICTIM, app, work, work_in_items
from dibs.tools.demo.timeline import ASCII, DRAWN, TextTimeline
from dibs.tools.demo.verdict import FILE_RESTART_LIMIT, SERVER_RESTART_LIMIT, FinalState, judge
from dibs.tools.harness.event_log import Event, Evidence
from dibs.tools.harness.screen import Screen, table

WORKERS = 3
#: Each job's duration in seconds, by its letter. The worker that runs the longest job is killed.
FIRST_BATCH = dict(
    zip("ABCDEFGHIJKLMN", (0.5, 0.9, 0.3, 0.7, 0.4, 0.8, 0.3, 0.6, 0.5, 2.0, 0.4, 0.7, 0.3, 0.5), strict=True)
)
SECOND_BATCH = dict(zip("OPQRSTUVWX", (1.2, 0.4, 0.9, 0.3, 0.7, 0.6, 0.3, 0.5, 0.3, 0.3), strict=True))

#: The number of items that the victim's job finishes before the kill.
_VICTIM_ITEMS = 13
#: Seconds that another worker must be idle before the kill.
_IDLE_FOR = 0.05
#: Seconds between two reads of the event logs.
_POLL_INTERVAL = 0.01
#: Seconds after which a step fails the demo. This is many times a step's usual duration.
_TIMEOUT = 60.0


class DemoStuck(Exception):
    """A required event did not happen."""


def run_demo(url: str | None) -> int:
    """Run the demo and return the exit code: 0 if every guarantee held, else 1.

    Args:
        url: the broker's URL. With None, the demo uses an SQLite file in a temporary directory.

    Raises:
        BadURL, UsageError: the URL is not suitable.
        BrokerError: the broker cannot be used.
    """
    logging.getLogger("dibs").addHandler(logging.NullHandler())  # errors that persist are raised
    with _signals_as_exit(), tempfile.TemporaryDirectory(prefix="dibs-demo-", ignore_cleanup_errors=True) as name:
        directory = Path(name)
        screen = Screen(sys.stdout)
        place = url or of_file(str(directory / "dibs.db"))
        app.use(place)
        try:
            log = directory / "evidence"
            log.mkdir()
            with Fleet(directory, url=place, log=log) as fleet:
                return _Play(place, log, fleet, screen).run(is_own=url is None)
        finally:
            app.close()


@contextmanager
def _signals_as_exit() -> Iterator[None]:
    """Turn SIGTERM and SIGHUP into `SystemExit`, so that the cleanup removes the workers and the directory."""

    def leave(number: int, frame: FrameType | None) -> None:
        del frame
        sys.exit(128 + number)

    former = {number: signal.signal(number, leave) for number in (signal.SIGTERM, HANG_UP)}
    try:
        yield
    finally:
        for number, handler in former.items():
            signal.signal(number, handler)


class _Play:
    """One run of the demo."""

    def __init__(self, url: str, log: Path, fleet: Fleet, screen: Screen) -> None:
        self._url = url
        self._is_file = scheme_of(url).is_file
        self._is_database = scheme_of(url).is_database
        self._evidence = Evidence(log)
        self._release = log.with_name(RELEASE)
        self._events: list[Event] = []
        self._fleet = fleet
        self._screen = screen
        self._sent: list[Sent] = []
        #: Each job's id, by its letter.
        self._ids: dict[str, str] = {}
        self._kill = Kill(0, float("inf"))

    def run(self, *, is_own: bool) -> int:
        """Run all steps, draw the timeline, and return the exit code."""
        self._open()
        try:
            ending = self._acts()
        except DemoStuck as stuck:
            self._screen.line(("BROKEN: ", "1;31"), f"{stuck}. Worker output:")
            self._screen.line(self._fleet.said())
            return 1
        finally:
            self._clean_up()
        is_kept = self._draw(ending)
        if not is_own:
            self._say_what_is_left()
        return 0 if is_kept else 1

    # Steps

    def _open(self) -> None:
        broker = app.broker
        if not broker.capabilities.is_shared:
            raise UsageError(
                f"The demo's workers cannot share {self._url}, which exists in one process only. Use SQLite, "
                "PostgreSQL or RabbitMQ."
            )
        self._screen.line(
            (f"dibs demo: {WORKERS} workers compete for {len(FIRST_BATCH | SECOND_BATCH)} jobs, ", "1"),
            ("and one of them gets killed.", "1"),
        )
        self._screen.line()
        self._say(f"{broker.capabilities.server}, {broker.location}")
        if any(info.consumers for info in broker.queues([QUEUE])):
            raise UsageError(f"Another dibs demo is running at {broker.location}. Wait until it ends.")
        if self._is_database:
            _recover(broker)
        self._purge()  # leftovers of an interrupted demo

    def _acts(self) -> FinalState:
        self._send_first()
        for _ in range(WORKERS):
            self._fleet.start()
        self._wait(lambda now: len(now.ready) == WORKERS, "the workers did not start")
        self._say(
            f"{WORKERS} workers ready, one slot each: dibs worker, pids {', '.join(map(str, self._fleet.pids))}"
        )
        self._kill_one()
        self._wait(lambda now: now.again is not None, f"job {VICTIM} did not start again")
        self._release.touch()
        self._say_how_it_goes_on()
        app.close()
        self._send(SECOND_BATCH)
        self._say(f"{len(SECOND_BATCH)} more jobs enqueued after reopening {self._name_of_it()}")
        self._wait(lambda now: not now.lost, "some jobs did not finish")
        is_orderly = self._fleet.stop()
        self._say("all jobs done, workers stopped")
        return FinalState(self._count(lambda count: count == 0), self._is_tree_gone(), is_orderly)

    def _send_first(self) -> None:
        """Enqueue the first batch while only this process uses the broker. Then disconnect, and count the jobs."""
        self._send(FIRST_BATCH)
        app.close()
        if held := _descriptors_below(app.broker.location if self._is_file else None):
            raise DemoStuck(f"the file was not closed: {', '.join(held)}")
        found = self._count(lambda count: count == len(FIRST_BATCH))
        if found != len(FIRST_BATCH):
            raise DemoStuck(f"{found} of {len(FIRST_BATCH)} jobs were found after reopening {self._name_of_it()}")
        self._say(f"{len(FIRST_BATCH)} jobs enqueued, {self._name_of_it()} closed and reopened: {found} still there")
        if not self._is_file:
            self._say("jobs also survive a restart of the server")

    def _kill_one(self) -> None:
        """Kill the worker in the middle of the long job, when another one is waiting for work."""
        self._wait(_is_time_to_kill, f"job {VICTIM} did not run while another worker was idle")
        if self._is_database:  # a busy machine may not have stored any yet
            job = app.job(self._ids[VICTIM])
            self._wait(lambda _: bool(job.info().checkpoints), f"job {VICTIM} stored no checkpoint")
        victim = _victim(self._now())
        assert victim is not None  # it waits for its release
        self._kill = Kill(victim.worker, time.monotonic())
        self._fleet.kill(victim.worker)
        self._say(
            f"worker {victim.worker} killed (SIGKILL) in the middle of job {VICTIM}, at item {victim.reached + 1}"
        )

    # Monitoring

    def _send(self, batch: dict[str, float]) -> None:
        calls = {job: (work_in_items if job == VICTIM else work).prepare(job, batch[job]) for job in batch}
        app.enqueue_many(calls.values())
        moment = time.monotonic()
        self._ids |= {job: call.id for job, call in calls.items()}
        self._sent += [Sent(job, seconds, moment) for job, seconds in batch.items()]

    def _now(self) -> DemoHistory:
        self._events = sorted(self._events + self._evidence.news(), key=lambda event: event.at)
        return collect(self._sent, self._events, self._kill)

    def _wait(self, is_true: Callable[[DemoHistory], bool], otherwise: str) -> None:
        deadline = time.monotonic() + _TIMEOUT
        while not is_true(now := self._now()):
            if time.monotonic() > deadline:
                raise DemoStuck(f"{otherwise} within {_TIMEOUT:.0f} s")
            if not self._fleet.is_alive:
                raise DemoStuck("a worker exited unexpectedly")
            self._show_progress(now)
            time.sleep(_POLL_INTERVAL)

    def _count(self, is_enough: Callable[[int], bool]) -> int:
        """Count the jobs over a separate connection. A server's count may lag behind, so retry for a while."""
        broker = connect(self._url, namespace=NAMESPACE)
        deadline = time.monotonic() + _TIMEOUT
        try:
            while not is_enough(count := _count(broker)) and time.monotonic() < deadline:
                time.sleep(0.1)
            return count
        finally:
            broker.close()

    def _is_tree_gone(self) -> bool:
        pids = {event.pid for event in self._events if event.number == self._kill.worker}
        return not any(is_running(pid) for pid in pids)

    def _clean_up(self) -> None:
        """Empty the queue. The workers are stopped first, so that they requeue the jobs that they hold."""
        self._release.touch()
        self._fleet.stop()
        self._purge()

    def _purge(self) -> None:
        app.broker.purge(QUEUE, state="ready")
        app.broker.drop(QUEUE, EVERY)

    def _say_what_is_left(self) -> None:
        """Report what remains. `Broker` cannot delete a queue, because another program's queue may depend on it."""
        what = "the dibs tables" if self._is_database else f"queues and an exchange named {NAMESPACE}.*"
        self._screen.line(f"Left in the broker (empty): {what}.")

    # Output

    def _name_of_it(self) -> str:
        return "the file" if self._is_file else "the connection"

    def _say(self, text: str) -> None:
        self._screen.line(("  · " if self._screen.has_drawing else "  - ", "2"), text)

    def _say_how_it_goes_on(self) -> None:
        again = self._now().again
        assert again is not None
        if again.restored:
            self._say(
                f"job {VICTIM} continues on worker {again.worker}, from its checkpoint after item {again.restored}"
            )
            return
        self._say(f"job {VICTIM} starts over on worker {again.worker}")
        if not self._is_database:
            self._say("on RabbitMQ, a checkpoint outlasts a kill once the job has run for 5 s")

    def _show_progress(self, now: DemoHistory) -> None:
        columns = 24
        total = len(FIRST_BATCH) + len(SECOND_BATCH)
        filled = round(columns * len(now.done) / total)
        full, empty = ("█", "░") if self._screen.has_drawing else ("#", ".")
        busy = {run.worker: run.job for run in now.runs if run.end is None and run.worker != self._kill.worker}
        doing = [f"{worker}: {busy.get(worker, '-')}" for worker in sorted(now.ready) if worker != self._kill.worker]
        self._screen.transient(
            "  ", (full * filled, "38;5;26"), (empty * (columns - filled), "2"),
            f" {len(now.done):2} of {total} done   ", ("   ".join(doing), "2"),
        )  # fmt: skip

    def _draw(self, ending: FinalState) -> bool:
        """Draw the timeline and the table. Return True if every guarantee held."""
        history, screen = self._now(), self._screen
        glyphs = DRAWN if screen.has_drawing else ASCII
        screen.line()
        for line in TextTimeline(history, width=screen.width, glyphs=glyphs).lines():
            screen.line(*line)
        screen.line()
        limit = FILE_RESTART_LIMIT if self._is_file else SERVER_RESTART_LIMIT
        lines = judge(history, ending, restart_limit=limit)
        for row in table(lines, has_drawing=screen.has_drawing):
            screen.line(*row)
        broken = [line.name for line in lines if line.is_kept is False]
        screen.line()
        if broken:
            screen.line(("BROKEN: ", "1;31"), ", ".join(broken), ". Worker output:")
            screen.line(self._fleet.said())
        else:
            screen.line(("All guarantees held.", "1;32"))
        return not broken


def _is_time_to_kill(now: DemoHistory) -> bool:
    moment = time.monotonic()
    victim = _victim(now)
    if victim is None or victim.reached < _VICTIM_ITEMS:
        return False
    idle_since = [runs[-1].end if (runs := now.runs_of(worker)) else ready for worker, ready in now.ready.items()]
    return any(since is not None and moment - since > _IDLE_FOR for since in idle_since)


def _victim(now: DemoHistory) -> DemoRun | None:
    return next((run for run in now.runs if run.job == VICTIM and run.end is None), None)


def _recover(broker: Broker) -> None:
    """Requeue the jobs of killed workers. In a database, only another worker does that."""
    deadline = time.monotonic() + _TIMEOUT
    with closing(broker.consume([QUEUE], limit=1)) as consumer:
        while time.monotonic() < deadline and any(
            info.running for info in broker.queues([QUEUE]) if info.name == QUEUE
        ):
            consumer.receive(0)
            time.sleep(_POLL_INTERVAL)


def _count(broker: Broker) -> int:
    infos = [info for info in broker.queues([QUEUE]) if info.name == QUEUE]
    return sum(info.ready + (info.running or 0) + (info.delayed or 0) + info.dead for info in infos)


def _descriptors_below(path: str | None) -> list[str]:
    """Return the paths of a database and the files beside it that this process is known to have open."""
    return [] if path is None else [name for name in open_paths() if name.startswith(path)]
