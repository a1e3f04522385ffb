"""Repeated reads open no further consumers of streams, for each of which RabbitMQ 3.10 keeps memory."""

import asyncio
from contextlib import closing
from types import SimpleNamespace

import pytest
from pika.channel import Channel as PikaChannel

from dibs import Dibs, Every
from dibs.brokers.rabbitmq.ledger import reader, results
from dibs.brokers.rabbitmq.ledger.reader import StreamEnd
from dibs.ledger.job_info import JobSelection
from dibs.model.message import now_ms
from tests.schedules.stage import history, stage_fixture  # noqa: F401
from tests.support.rabbitmq.entries import HOUR, ended, enqueued
from tests.support.rabbitmq.ledgers import write, writes
from tests.support.rabbitmq.streams import Stream
from tests.support.waiting import TIMEOUT, until
from tests.support.worlds_rabbitmq import RabbitWorld

pytestmark = pytest.mark.releases


@pytest.fixture
def world(rabbit_node):
    with closing(RabbitWorld(rabbit_node)) as world:
        yield world


@pytest.fixture
def stream(rabbit_node):
    with closing(Stream(rabbit_node)) as stream:
        stream.make()
        yield stream


@pytest.fixture
def opened(monkeypatch):
    """The stream of each consumer that this process has opened."""
    streams, consume = [], PikaChannel.basic_consume

    def counting(channel, *arguments, **options):
        if "x-stream-offset" in (options.get("arguments") or {}):
            streams.append(options["queue"])
        return consume(channel, *arguments, **options)

    monkeypatch.setattr(PikaChannel, "basic_consume", counting)
    return streams


def repeat(opened, step):
    """Return the consumers that ten steps open after three others."""
    for _ in range(3):
        step()
    opened.clear()
    for _ in range(10):
        step()
    return opened


@pytest.mark.parametrize("writes_index", [True, False])
def test_each_read_is_current_and_opens_no_consumer(world, opened, writes_index):
    first = world.open()
    first.ledger.refresh()
    broker = first if writes_index else world.open()

    def step():
        job = enqueued(now_ms())
        write(world, [job])
        assert broker.ledger.job(job.id).cancel_asked is None
        first.cancel([job.id])
        assert broker.ledger.job(job.id).cancel_asked is not None
        assert broker.ledger.jobs(JobSelection(), limit=1).jobs[0].id == job.id

    assert repeat(opened, step) == []
    assert writes(broker) == writes_index


def test_a_view_of_queues_workers_limits_and_schedules_opens_no_consumer(world, opened):
    with closing(Dibs(world.url, namespace=world.namespace)) as app:
        work = app.task(name="work")(lambda: None)
        job = work.enqueue()

        def step():
            app.control.queues()
            app.control.workers()
            app.control.errors()
            app.broker.gate.report()
            app.broker.flows.summary()
            app.broker.paused_tasks()
            app.broker.schedules.read()
            job.status()

        assert repeat(opened, step) == []
        app.schedules.put("work", Every(minutes=1), work.prepare())
        assert repeat(opened, step) == []


def test_the_cancel_of_an_older_job_is_found_after_that_of_a_newer_one(world):
    broker, old, new = world.open(), enqueued(now_ms() - 99 * HOUR), enqueued(now_ms())
    broker.ledger.refresh()
    write(world, [old, new])
    broker.cancel([old.id])

    assert broker.ledger.job(new.id).cancel_asked is None
    assert broker.ledger.job(old.id).cancel_asked is not None


@pytest.mark.parametrize(("room", "reuses"), [(1_000_000, True), (0, False)])
def test_a_wait_for_the_job_of_another_process_misses_no_outcome(world, opened, monkeypatch, room, reuses):
    monkeypatch.setattr(results, "_RECENT_BYTES", room)
    broker, search_for = world.open(), results.ResultWatcher.search_for
    broker.ledger.refresh()
    jobs = {}

    def end_first(watcher, job_id, **where):
        """Let the job end between the look into the index and the search."""
        write(world, [ended(jobs[job_id], "done", now_ms(), result=b"7")])
        asyncio.get_running_loop().call_later(0.02, lambda: search_for(watcher, job_id, **where))

    def step():
        job = enqueued(now_ms())
        jobs[job.id] = job
        write(world, [job])
        assert broker.ledger.watch(job.id, is_ours=False).result(TIMEOUT).result == b"7"

    monkeypatch.setattr(results.ResultWatcher, "search_for", end_first)

    assert (repeat(opened, step) == []) == reuses


def test_the_ticks_of_a_schedule_open_no_consumer(stage, opened):
    app = stage.app(schedule=Every(minutes=1))
    stage.tick(app)
    stage.start(app)

    def step():
        done = len(history(app))
        stage.advance(minutes=1)
        stage.drain(app, 1)
        until(lambda: sum(tick.endswith("done") for tick in history(app)) > done)

    for _ in range(2):
        step()
    opened.clear()
    step()

    assert [name for name in opened if not name.endswith("control")] == []  # each `drain` is a new worker


def test_the_end_is_right_after_more_entries_than_the_window_and_for_a_new_stream(stream, monkeypatch):
    monkeypatch.setattr(reader, "_WINDOW", 10)
    finder, ends = StreamEnd(stream.name), []

    for count in (1, 1, 100, 1, 1):
        stream.write(*[b"x"] * count)
        ends.append(stream.run(finder.find))
    stream.channel.queue_delete(stream.name)
    stream.make()
    stream.write(b"x")

    assert ends == [1, 2, 102, 103, 104]
    assert stream.run(finder.find) == 1


def test_an_unused_reader_is_closed(stream, monkeypatch):
    monkeypatch.setattr(reader, "_IDLE_AFTER", 0)  # less than any search takes

    async def count_channels(connection):
        return len(connection._channels)

    finder = StreamEnd(stream.name)

    assert [stream.run(finder.find) for _ in range(2)] == [0, 0]
    until(lambda: stream.run(count_channels) == 0)


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=0, monotonic=lambda: clock.now)
    monkeypatch.setattr(reader, "time", clock)
    return clock


def test_an_idle_process_stops_receiving_the_ledger_and_can_wait_again(world, clock, monkeypatch):
    monkeypatch.setattr(reader, "_IDLE_AFTER", 0.1)
    world.open().ledger.refresh()  # it writes the index
    broker, readers, create = world.open(), [], reader.StreamReader.__init__
    monkeypatch.setattr(reader.StreamReader, "__init__", lambda new, *rest: readers.append(new) or create(new, *rest))

    def count_readers():
        return sum(each.is_open and each.name.endswith("ledger") for each in readers)

    for _ in range(2):
        job = enqueued(now_ms())
        write(world, [job])
        broker.ledger.refresh()
        waiting = broker.ledger.watch(job.id, is_ours=False)
        until(count_readers)
        write(world, [ended(job, "done", now_ms(), result=b"7")])
        assert waiting.result(TIMEOUT).result == b"7"

        until(lambda: count_readers() == 0)


@pytest.mark.parametrize(("period", "kept"), [(15, 20), (60, 65), (600, 5)])
def test_a_process_that_polls_keeps_its_reader_in_between(clock, monkeypatch, period, kept):
    timer, delays = reader.IdleTimer(), []
    loop = SimpleNamespace(call_later=lambda delay, _: delays.append(delay))
    monkeypatch.setattr(reader, "asyncio", SimpleNamespace(get_running_loop=lambda: loop))

    for clock.now in 0, period, period:
        timer.restart(print)

    assert delays == [5, kept, kept]
