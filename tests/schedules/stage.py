"""Apps and workers' schedulers in this process, on a clock that only the test moves."""

import datetime as dt
import time
from contextlib import ExitStack, closing, suppress

import pytest

from dibs import BrokerBusy, Dibs, WorkerInfo, current_job
from dibs.client.state import state_of
from dibs.model.message import new_id, now_ms
from dibs.schedules.registrations import Registration
from tests.support.waiting import until

START = dt.datetime(2030, 1, 7, 0, 0, 30, tzinfo=dt.UTC)
TRACKER = "dibs.brokers.rabbitmq.schedules.tracker"


class Stage:
    def __init__(self, world, monkeypatch):
        self.world = world
        self.now = START
        #: The `CurrentJob` of every run of the task `note`.
        self.runs = []
        self._monkeypatch = monkeypatch
        self._schedulers = []
        self._stack = ExitStack()
        monkeypatch.setattr(time, "time_ns", lambda: round(self.now.timestamp() * 1000) * 10**6)
        if world.name == "rabbitmq":
            monkeypatch.setattr("dibs.brokers.rabbitmq.schedules.leader._POLL", 0.05)
            # `drain` does not report the job that it holds, so a slow one must not look like a vanished job.
            monkeypatch.setattr(f"{TRACKER}._MISSES", 12)

    def search_quickly(self):
        """Let RabbitMQ's owner find a vanished job within a second."""
        if self.world.name == "rabbitmq":
            self._monkeypatch.setattr(f"{TRACKER}._SEARCH_EVERY", 0.1)
            self._monkeypatch.setattr(f"{TRACKER}._MISSES", 4)

    def close(self):
        self._stack.close()

    def advance(self, **interval):
        self.now += dt.timedelta(**interval)

    def app(self, broker=None, **options):
        """Return an app as another process would have it, with a task `app.note` that has these options."""
        app = Dibs(self.world.url)
        state_of(app).connection._broker = broker or self.world.open()
        self._stack.callback(app.close)

        @app.task(name="note", **options)
        def note(text: str = ""):
            self.runs.append(current_job())
            if text == "fail":
                raise ValueError("out of paper")
            return text

        app.note = note
        return app

    def start(self, app, *, queues=None, is_burst=False):
        """Start a worker's scheduler, without executors. Close the result to stop it."""
        queues = tuple(queues or app.queue_names)
        stack = self._stack.enter_context(ExitStack())
        consumer = stack.enter_context(closing(app.broker.consume(queues, limit=1)))
        consumer.show(snapshot(queues))
        declared, catalog = app.schedules._pack(), app.schedules._pack_catalog()
        member = Registration(started=now_ms(), queues=queues, declared=declared, catalog=catalog, is_burst=is_burst)
        stack.scheduler = stack.enter_context(closing(consumer.schedule(member)))
        stack.consumer = consumer
        self._schedulers.append(stack.scheduler)
        stack.callback(self.stop_ticking, stack)
        return stack

    def stop_ticking(self, worker):
        """Close only a worker's scheduler, as at the start of its grace period."""
        self._schedulers = [each for each in self._schedulers if each is not worker.scheduler]
        worker.scheduler.close()

    def until(self, condition):
        """Let the running schedulers work until the condition holds."""

        def poll():
            for scheduler in self._schedulers:
                with suppress(BrokerBusy):  # a worker also tries again
                    scheduler.poll()
            return condition()

        until(poll)

    def tick(self, app, *, queues=None, **interval):
        """Move the clock, then enqueue the due ticks as a burst worker does."""
        self.advance(**interval)
        with self.start(app, queues=queues, is_burst=True) as worker:
            self.until(lambda: worker.scheduler.is_caught_up)

    def drain(self, app, count):
        """Run `count` jobs and any others that are ready, and return their ids."""
        before = len(self.runs)
        until(lambda: app.drain() is not None and len(self.runs) >= before + count)
        return [run.id for run in self.runs[before:]]


def snapshot(queues, **fields):
    named = {"worker": new_id(), "host": "test", "pid": 1, "version": "1", "app": "test:app"}
    return WorkerInfo(**named, started=now_ms(), at=now_ms(), queues=list(queues), slots=1, **fields)


def history(app, name="note"):
    """Return a schedule's ticks, oldest first, as in "00:01 done"."""
    return [f"{tick.at:%H:%M} {tick.status}" for tick in reversed(app.schedules.get(name).ticks)]


def stored(app):
    """Return the broker's records by name, without the app's own declarations."""
    return {record.name: record for record in app.broker.schedules.read()}


@pytest.fixture(name="stage")
def stage_fixture(world, monkeypatch):
    with closing(Stage(world, monkeypatch)) as stage:
        yield stage


def on(*brokers):
    """Run a test only on these brokers."""
    return pytest.mark.parametrize("world", brokers, indirect=True)
