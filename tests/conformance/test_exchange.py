"""An exchange does what a settle and a receive do, or nothing. Only SQLite accepts one."""

import select

import pytest

from dibs.errors import ReceiptLost
from dibs.model.headers import TAGS
from dibs.model.keys import KEYS
from dibs.model.message import now_ms
from dibs.model.pauses import PausedTask
from dibs.outcome import Dead, Done, Run
from tests.schedules.stage import on
from tests.support.waiting import TIMEOUT, job, receive, until


class Scene:
    """A consumer of two queues that holds one job."""

    def __init__(self, world):
        self.broker = world.open()
        self.consumer = self.broker.consume(["a", "b"], limit=9)
        self.broker.send([job("a", enqueued=now_ms())])
        (self.held,) = receive(self.consumer, 1)
        self.done = [(self.held, Done(b"7", run=Run(now_ms() - 5, now_ms())))]

    def status(self):
        found = self.broker.ledger.job(self.held.message.id)
        return found and found.status


@pytest.fixture
def scene(world):
    return Scene(world)


def test_an_exchange_records_and_receives_or_does_neither(scene, world):
    scene.broker.send(sent := [job("a"), job("a"), job("a")])

    got = scene.consumer.exchange(scene.done, 2)

    assert (got is not None) == (world.name == "sqlite")
    if got is None:
        scene.consumer.settle(scene.done)
        got = receive(scene.consumer, 2)
    assert [each.message.id for each in got] == [each.id for each in sent[:2]]
    until(lambda: scene.status() == "done")
    with pytest.raises(ReceiptLost):
        scene.consumer.settle(scene.done)


@on("sqlite")
def test_an_exchange_keeps_priorities_and_headers_and_counts_its_outcomes(scene):
    scene.broker.send(sent := [job("b"), job("b", priority=5, headers={TAGS: {"user": "1"}})])

    got = scene.consumer.exchange(scene.done, 3)

    assert [each.message for each in got] == sent[::-1]
    assert [(each.done, each.runs, each.waits) for each in scene.broker.ledger.minutes(0) if each.done] == [(1, 1, 1)]


@on("sqlite")
@pytest.mark.parametrize(("queue", "other"), ["ab", "ba"])
def test_a_backlog_does_not_hide_an_urgent_job_that_has_become_due(scene, queue, other):
    scene.broker.send([job(queue), job(other, delay=3600), urgent := job(queue, delay=3600, priority=9)])
    scene.consumer._connection.execute("UPDATE dibs_jobs SET due = ? WHERE id = ?", (now_ms() - 1, urgent.id))

    got = scene.consumer.exchange(scene.done, 1) or receive(scene.consumer, 1)

    assert [each.message.id for each in got] == [urgent.id]


@on("sqlite")
def test_a_consumer_with_room_left_is_woken_for_the_next_job(scene):
    assert scene.consumer.exchange(scene.done, 1) == []
    assert not select.select([scene.consumer], [], [], 0)[0]

    scene.broker.send([job("b")])

    assert select.select([scene.consumer], [], [], TIMEOUT)[0]
    assert len(scene.consumer.receive(1)) == 1
    assert not select.select([scene.consumer], [], [], 0)[0]


@on("sqlite")
def test_an_exchange_takes_nothing_from_a_paused_queue(scene):
    scene.broker.send([job("a")])
    scene.broker.pause("a")

    assert scene.consumer.exchange(scene.done, 1) == []


@on("sqlite")
def test_an_exchange_without_room_only_records(scene):
    scene.broker.send([waiting := job("a")])

    assert scene.consumer.exchange(scene.done, 0) == []

    assert (scene.status(), scene.broker.ledger.job(waiting.id).status) == ("done", "ready")


OBSTACLES = {
    "two queues": lambda scene: scene.broker.send([job("b")]),
    "unique job": lambda scene: scene.broker.send([job("a", headers={KEYS: {"unique": "0" * 32}})]),
    "paused task": lambda scene: scene.broker.pause_task(PausedTask(task="t", since=now_ms())),
    "cancel": lambda scene: scene.broker.cancel([scene.held.message.id]),
    "two outcomes": lambda scene: scene.done.append(scene.done[0]),
    "death": lambda scene: setattr(scene, "done", [(scene.held, Dead("failed", "boom"))]),
}


@on("sqlite")
@pytest.mark.parametrize("obstacle", OBSTACLES)
def test_a_declined_exchange_changes_no_job(scene, obstacle):
    scene.broker.send([waiting := job("a")])
    OBSTACLES[obstacle](scene)

    assert scene.consumer.exchange(scene.done, 1) is None

    assert (scene.status(), scene.broker.ledger.job(waiting.id).status) == ("running", "ready")


def test_the_delivery_of_another_consumer_is_declined(scene):
    other = scene.broker.consume(["a"], limit=1)
    assert other.receive(1) == []

    assert other.exchange(scene.done, 1) is None

    scene.consumer.settle(scene.done)
