"""On every engine of the SQL broker, each way in which a job ends gives exactly one end event."""

import sqlite3
from contextlib import closing

import pytest
from msgspec.structs import replace

from dibs import Every
from dibs.brokers.contract import Queue
from dibs.brokers.sql import end_events
from dibs.brokers.sql.changes import JobEnded
from dibs.errors import ReceiptLost
from dibs.ledger.job_info import JobSelection
from dibs.model.headers import TAGS
from dibs.model.keys import Keys, with_keys
from dibs.model.selection import EVERY, TagFilter
from dibs.outcome import Cancelled, Dead, Done, Released, RetryIn
from tests.conformance.asking import a_run
from tests.schedules.stage import history, on, stage_fixture, stored  # noqa: F401
from tests.support.waiting import job, receive, until
from tests.support.worlds_sqlite import Process

on_each_engine = on("memory", "sqlite", "postgres")
DEATH = Dead("failed", "boom")
LIMITED = Keys(limit="api", by="0" * 32, running=9)


class Scene:
    """A broker with the queue "a", and the end events that its transactions have handled."""

    def __init__(self, world, monkeypatch):
        self.world = world
        self.broker = world.open()
        self.broker.declare([Queue(name="a")])
        self.consumer = self.broker.consume(["a"], limit=9)
        self.events = []
        handle = end_events.handle

        def record(connection, events, prefix):
            assert connection.in_transaction
            self.events += events
            handle(connection, events, prefix)

        monkeypatch.setattr(end_events, "handle", record)

    def start(self, message):
        self.broker.send([message])
        (delivery,) = receive(self.consumer, 1)
        return delivery

    def settle(self, message, outcome):
        self.consumer.settle([(self.start(message), outcome)])

    def move(self, state):
        with closing(self.broker.source()) as source:
            source.begin()
            for items in source.take(["a"], state):
                source.let_go(items)

    def remove_everything(self, message):
        """Apply every operation that could end a job a second time."""
        self.broker.cancel([message.id])
        self.consumer.close()
        for state in ("ready", "delayed"):
            self.broker.purge("a", state=state)
        self.broker.drop("a", EVERY)


@pytest.fixture
def scene(world, monkeypatch):
    scene = Scene(world, monkeypatch)
    with closing(scene.consumer):
        yield scene


def settled(outcome):
    return lambda scene, message: scene.settle(message, outcome)


def waiting(end, *, delay=None):
    def run(scene, message):
        scene.broker.send([replace(message, due=job("a", delay=delay).due)])
        end(scene, message)

    return run


def requested(end):
    """Cancel a running job, then let `end` take it from its worker."""

    def run(scene, message):
        delivery = scene.start(message)
        assert scene.broker.cancel([message.id]) == {message.id: "requested"}
        assert scene.events == []
        end(scene, delivery)

    return run


def then(outcome):
    return lambda scene, delivery: scene.consumer.settle([(delivery, outcome)])


def retry(scene, delivery):
    scene.consumer.settle([(delivery, RetryIn(60, replace(delivery.message, attempt=2), a_run()))])


def cancel(scene, message):
    scene.broker.cancel([message.id, message.id])


def settle_twice(scene, message):
    delivery = scene.start(message)
    with pytest.raises(ReceiptLost):
        scene.consumer.settle([(delivery, Done()), (delivery, DEATH)])
    with pytest.raises(ReceiptLost):
        scene.consumer.settle([(delivery, Cancelled())])


def finish_after_detours(scene, message):
    scene.settle(message, Released())
    (delivery,) = receive(scene.consumer, 1)
    scene.consumer.settle([(delivery, RetryIn(0, replace(delivery.message, attempt=2), a_run()))])
    (delivery,) = receive(scene.consumer, 1)
    scene.consumer.settle([(delivery, Done(run=a_run()))])


def move_dead_letter(scene, message):
    scene.settle(message, DEATH)
    scene.move("dead")


def cancel_during_move(*, is_completed):
    def run(scene, message):
        scene.broker.send([message])
        with closing(scene.broker.source()) as source:
            for items in source.take(["a"], "ready"):
                cancel(scene, message)
                (source.let_go if is_completed else source.give_back)(items)

    return run


#: Each way to end a job, with the status of its event.
WAYS = {
    "done": (settled(Done(b"1", run=a_run())), "done"),
    "done without a run": (settled(Done()), "done"),
    "done after a release and a retry": (finish_after_detours, "done"),
    "settled twice": (settle_twice, "done"),
    "dead": (settled(DEATH), "dead"),
    "dead, then moved": (move_dead_letter, "dead"),
    "cancelled while ready": (waiting(cancel), "cancelled"),
    "cancelled while delayed": (waiting(cancel, delay=60), "cancelled"),
    "cancelled by its worker": (requested(then(Cancelled(a_run()))), "cancelled"),
    "cancelled instead of a retry": (requested(retry), "cancelled"),
    "cancelled instead of a release": (requested(then(Released())), "cancelled"),
    "cancelled when its worker stops": (requested(lambda scene, _: scene.consumer.close()), "cancelled"),
    "done despite a cancel": (requested(then(Done(run=a_run()))), "done"),
    "dead despite a cancel": (requested(then(DEATH)), "dead"),
    "purged while ready": (waiting(lambda scene, _: scene.broker.purge("a", state="ready")), "purged"),
    "purged while delayed": (waiting(lambda scene, _: scene.broker.purge("a", state="delayed"), delay=60), "purged"),
    "moved while ready": (waiting(lambda scene, _: scene.move("ready")), "moved"),
    "moved while delayed": (waiting(lambda scene, _: scene.move("delayed"), delay=60), "moved"),
    "moved despite a cancel": (cancel_during_move(is_completed=True), "moved"),
    "cancelled when its move fails": (cancel_during_move(is_completed=False), "cancelled"),
}


def kinds_of_jobs():
    """Return a job for each kind that is stored or forgotten differently."""
    tagged = {TAGS: {"order": "7"}}
    return [
        job("a", keep=60),
        job("a", keep=0, headers=tagged),
        job("a", keep=60, headers=tagged, is_private=True),
        job("a", b"x" * 20_000, keep=60),
        with_keys(job("a", keep=60), LIMITED),
    ]


@on_each_engine
@pytest.mark.parametrize("way", WAYS)
def test_each_way_to_end_gives_exactly_one_event(scene, way):
    end, status = WAYS[way]

    for message in kinds_of_jobs():
        end(scene, message)
        events = scene.events.copy()
        scene.remove_everything(message)

        assert [(each.id, each.queue, each.status) for each in events] == [(message.id, "a", status)]
        assert (events[0].headers.keys(), events[0].is_private) == (message.headers.keys(), message.is_private)
        assert scene.events == events
        scene.events, scene.consumer = [], scene.broker.consume(["a"], limit=9)
    scene.consumer.close()


@on("sqlite", "postgres")
def test_the_recovery_from_a_dead_worker_ends_only_its_cancelled_job(scene):
    cancelled, other = job("a", keep=0), job("a")
    scene.broker.send([cancelled, other])
    with Process(scene.world.url, "say(len(receive(broker.consume(['a'], limit=2), 2))); input()") as worker:
        assert worker.heard() == "2"
        scene.broker.cancel([cancelled.id])

    assert [each.message.id for each in receive(scene.consumer, 1)] == [other.id]
    assert scene.events == [JobEnded(cancelled.id, "a", "cancelled", {}, False)]


@on("sqlite")
def test_a_cancelled_job_that_a_restore_left_running_ends_once(scene):
    scene.broker.send([message := job("a")])
    with closing(sqlite3.connect(scene.world.path)) as connection, connection:
        connection.execute("UPDATE dibs_jobs SET state = 2, receipt = 99 << 40")
    scene.broker.cancel([message.id])

    until(lambda: scene.consumer.receive(1) == [] and scene.events)

    assert scene.events == [JobEnded(message.id, "a", "cancelled", {}, False)]


@on_each_engine
def test_a_replayed_job_ends_again_and_a_private_error_stays_out(scene):
    scene.settle(public := job("a"), DEATH)
    scene.broker.replay("a")
    scene.consumer.settle([(each, Done()) for each in receive(scene.consumer, 1)])
    scene.settle(private := job("a", is_private=True), DEATH)

    assert scene.events == [
        JobEnded(public.id, "a", "dead", {}, False, "failed", "boom"),
        JobEnded(public.id, "a", "done", {}, False),
        JobEnded(private.id, "a", "dead", {}, True, "failed", None),
    ]


@on_each_engine
def test_a_job_does_not_end_if_its_event_cannot_be_handled(scene, monkeypatch):
    delivery = scene.start(job("a"))
    monkeypatch.setattr(end_events, "handle", lambda *_: 1 / 0)

    with pytest.raises(ZeroDivisionError):
        scene.consumer.settle([(delivery, Done())])

    assert scene.broker.ledger.job(delivery.message.id).status == "running"


@on_each_engine
def test_the_job_of_a_death_is_stored_like_any_new_job(scene):
    alert = with_keys(job("alerts", task="alert", headers={TAGS: {"order": "7"}}), LIMITED)

    scene.settle(job("a"), replace(DEATH, follow_ups=(alert,)))

    tagged = scene.broker.ledger.jobs(JobSelection(tags=(TagFilter("order", "7"),)), limit=9).jobs
    assert [each.id for each in tagged] == [alert.id]
    assert [(queue.name, queue.ready) for queue in scene.broker.queues()] == [("a", 0), ("alerts", 1)]
    assert [(limit.name, limit.waiting) for limit in scene.broker.gate.report().limits] == [("api", 1)]


@on_each_engine
@pytest.mark.parametrize("is_private", [False, True])
def test_a_cancelled_tick_that_is_not_kept_is_recorded_as_cancelled(stage, is_private):
    app = stage.app(schedule=Every(minutes=1), keep=0, private=is_private)
    stage.tick(app)
    stage.tick(app, minutes=1)

    app.broker.cancel(["note@2030-01-07T00:01:00Z"])
    stage.tick(app, minutes=1)

    assert history(app) == ["00:01 cancelled", "00:02 waiting"]


@on("sqlite", "postgres")
def test_a_tick_that_ends_in_a_recovery_is_recorded_in_its_own_namespace(stage):
    first, second = (
        stage.app(stage.world.open(namespace=namespace), schedule=Every(minutes=1), keep=0)
        for namespace in ("", "billing")
    )
    for app, minutes in ((first, 0), (second, 0), (first, 1), (second, 0)):
        stage.tick(app, minutes=minutes)
    worker = stage.start(second)
    (held,) = receive(worker.consumer, 1)
    second.broker.cancel([held.message.id])

    worker.close()

    assert [stored(app)["note"].ticks[-1].status for app in (first, second)] == ["waiting", "cancelled"]
