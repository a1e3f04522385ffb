"""Hooks, headers and the options of one call, on every broker."""

import datetime as dt
import os
import socket
import sqlite3
import subprocess
import sys
from contextlib import closing, nullcontext

import pytest

from dibs import Backoff, Bury, Dead, DeadJob, Dibs, JobFailed, ReceiptLost, current_job
from dibs.model.message import new_id
from tests.support.waiting import job, receive, until

pytestmark = pytest.mark.rules

HEADERS = {"tenant": "ünï", "nested": {"list": [1, 2.5, None, True]}, "CC": ["default"]}


class OutOfStock(Exception):
    pass


class Shop:
    """An app whose hooks record what they see."""

    def __init__(self, url, namespace):
        self.app = Dibs(url, namespace=namespace, unknown_task_limit=0, defaults={"backoff": Backoff(first=0)})
        self.runs, self.deaths = [], []
        self.app.on_enqueue(lambda headers: headers.update(HEADERS))
        self.app.around(lambda job: nullcontext(job.task == "work" and self.runs.append(job)))
        self.app.on_dead(name="alert", queue="alerts")(lambda dead: self.deaths.append((dead, current_job())))

        @self.app.task(name="work", tags="order", retries=0)
        def work(order: int = 7, end: str = "") -> None:
            if end:
                raise {"fail": OutOfStock, "bury": Bury}[end]("none left")

        self.work = work

    def drain(self, *, runs=0, deaths=0):
        def is_reached():
            self.app.drain()
            return len(self.runs) >= runs and len(self.deaths) >= deaths

        until(is_reached)
        assert (len(self.runs), len(self.deaths)) == (runs, deaths)


@pytest.fixture
def shop(world):
    made = Shop(world.url, f"t{new_id()[-12:]}")
    yield made
    made.app.close()


def test_headers_stay_with_a_job_however_it_is_enqueued(shop):
    before = dt.datetime.now(dt.UTC) - dt.timedelta(milliseconds=1)
    shop.work.using(priority=7, headers={"tenant": "own"}, tags={"import": 3}).enqueue(1)
    shop.work.using(delay=0.05).enqueue(2)
    shop.work.using(at=before + dt.timedelta(seconds=0.1)).enqueue(3)
    shop.work.using(expires=3600).enqueue(4)
    shop.app.enqueue_many([shop.work.prepare(5), shop.work.prepare(6)])

    shop.drain(runs=6)

    first, *others = sorted(shop.runs, key=lambda run: run.tags["order"])
    assert (first.headers, first.tags) == (HEADERS | {"tenant": "own"}, {"order": "1", "import": "3"})
    assert (first.priority, first.crashes, first.worker) == (7, 0, f"{socket.gethostname()}:{os.getpid()}")
    assert before <= first.enqueued_at <= dt.datetime.now(dt.UTC)
    assert [run.headers for run in others] == [HEADERS] * 5


def test_headers_tags_and_retries_survive_retries_and_a_replay(shop):
    failing = shop.work.using(retries=1).enqueue(end="fail")
    shop.drain(runs=2, deaths=1)
    with pytest.raises(JobFailed) as failed:
        failing.result(timeout=60)

    until(lambda: shop.app.broker.replay("default") == 1)
    shop.drain(runs=4, deaths=2)

    assert [(run.attempt, run.headers, run.tags) for run in shop.runs] == [
        (attempt, HEADERS, {"order": "7"}) for attempt in (1, 2, 1, 2)
    ]
    dead, alert = shop.deaths[0]
    assert (dead.id, dead.task, dead.queue, dead.attempts) == (failing.id, "work", "default", 2)
    assert (dead.tags, dead.headers, alert.headers, alert.queue) == ({"order": "7"}, HEADERS, HEADERS, "alerts")
    assert dead.error_class == failed.value.error_class == f"{__name__}.OutOfStock"
    assert dead.enqueued_at <= dead.died_at


def test_headers_wait_with_a_paused_job_and_cancel_and_purge_call_no_hook(shop):
    broker = shop.app.broker
    shop.work.enqueue(1)
    until(lambda: broker.purge("default", state="ready") == 1)
    broker.pause("default")
    shop.work.enqueue(2).cancel()
    shop.work.enqueue(3)
    shop.drain()

    broker.resume("default")
    shop.drain(runs=1)

    assert (shop.runs[0].tags, shop.runs[0].headers) == ({"order": "3"}, HEADERS)


def test_every_cause_of_death_enqueues_the_handler_once(shop):
    fields = {
        "failed": {"task": "work", "body": b'{"args": [1, "fail"]}'},
        "buried": {"task": "work", "body": b'{"args": [1, "bury"]}'},
        "expired": {"task": "work", "expires": 1000},
        "unknown-task": {"task": "gone"},
        "bad-arguments": {"task": "work", "body": b'{"args": ["x"]}'},
        "unreadable": {"task": "work", "body": b"\xff"},
        "no-consumer": {},
    }
    shop.app.on_dead(name="broken", retries=0)(lambda dead: 1 / 0)
    shop.app.broker.send([job("default", id=reason, headers=HEADERS, **each) for reason, each in fields.items()])

    shop.drain(runs=2, deaths=7)

    assert {dead.id: dead.reason for dead, _ in shop.deaths} == {reason: reason for reason in fields}
    assert all(type(dead) is DeadJob and dead.headers == HEADERS for dead, _ in shop.deaths)
    assert {dead.id for dead, _ in shop.deaths if dead.error_class} == {"failed", "buried"}


def test_a_job_without_its_tags_gets_them_and_loses_no_attempt(shop):
    invalid = {"dibs-timeout": "soon", "dibs-retries": -1}
    shop.app.broker.send([job("default", b'{"args": [9]}', task="work", headers=invalid)])

    shop.drain(runs=1)

    assert (shop.runs[0].tags, shop.runs[0].attempt, shop.runs[0].headers) == ({"order": "9"}, 1, {})


def test_the_handler_of_a_private_job_is_private(shop):
    shop.app.task(name="secret", private=True, retries=0, tags="pin")(lambda pin: {}[pin]).enqueue("hunter2")

    shop.drain(deaths=1)

    ((dead, alert),) = shop.deaths
    until(lambda: shop.app.broker.ledger.job(alert.id) is not None)
    assert dead.tags == {"pin": "hunter2"}
    assert "hunter2" not in repr(dead) + repr(shop.app.job(alert.id).info())


def test_follow_ups_are_stored_with_the_death_and_not_with_a_refused_one(shop):
    broker = shop.app.broker
    shop.work.enqueue()
    stored = (job("alerts", b"x" * 20_000), job("alerts"))
    with closing(broker.consume(["default"], limit=1)) as consumer:
        (delivery,) = receive(consumer, 1)
        consumer.settle([(delivery, Dead("failed", "first", follow_ups=stored))])
        with pytest.raises(ReceiptLost):
            consumer.settle([(delivery, Dead("failed", "late", follow_ups=(job("alerts"),)))])

    with closing(broker.consume(["alerts"], limit=3)) as consumer:
        received = receive(consumer, 2) + receive(consumer, 1, within=0.1)

    assert [(each.message.id, each.message.body) for each in received] == [(each.id, each.body) for each in stored]


def test_headers_are_stored_by_enqueue_in_and_carried_by_a_move(shared_world, tmp_path):
    namespace, file = f"t{new_id()[-12:]}", tmp_path / "source.db"
    source, target = Shop(f"sqlite:///{file}", namespace), Shop(shared_world.url, namespace)
    with closing(source.app), closing(target.app):
        source.drain()
        target.drain()
        with closing(sqlite3.connect(file)) as connection, connection:
            source.app.enqueue_in(connection, [source.work.using(retries=1).prepare(end="fail")])

        (tmp_path / "moved.py").write_text(f"import dibs; app = dibs.Dibs(namespace={namespace!r})")
        move = ["move", source.app.url, target.app.url, "--yes", "--app", str(tmp_path / "moved.py")]
        subprocess.run([sys.executable, "-m", "dibs", *move], check=True, timeout=120)
        target.drain(runs=2, deaths=1)

    assert (target.runs[0].headers, target.runs[0].tags) == (HEADERS, {"order": "7"})
