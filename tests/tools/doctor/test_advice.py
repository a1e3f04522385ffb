"""The commands of dibs that `dibs doctor` suggests: each is pasted into a shell, and its finding disappears."""

import contextlib
import sqlite3
import subprocess

import pytest
from msgspec.structs import replace

from dibs.brokers.contract import Queue
from dibs.brokers.rabbitmq.ledger.index import follower
from dibs.model.message import now_ms
from dibs.outcome import Dead
from dibs.tools.doctor import snapshot
from tests.conformance.asking import a_run
from tests.support.remote import RemoteConsumer
from tests.support.waiting import job, receive, until
from tests.tools.doctor.conftest import QUEUE, on_sqlite
from tests.tools.doctor.looking import show

on_rabbitmq = pytest.mark.parametrize("shared_world", ["rabbitmq"], indirect=True)


def work():
    return job(QUEUE, b'{"args": [], "kwargs": {}}', task="work", content_type="application/json")


def bury(broker, count, outcome):
    broker.send([work() for _ in range(count)])
    with contextlib.closing(broker.consume([QUEUE], limit=count)) as consumer:
        consumer.settle([(each, outcome) for each in receive(consumer, count)])


@pytest.mark.parametrize("delay", [None, 86_400_000], ids=["ready", "delayed"])
def test_jobs_of_a_task_that_has_moved_are_run_in_their_old_queue(operator, delay):
    broker = operator.open()
    message = replace(work(), queue="old.mail", due=delay and now_ms() + delay)
    broker.declare([Queue(name="old.mail")])
    broker.send([message])

    operator.paste(operator.find("stranded"), "--burst -p 1")

    until(lambda: broker.ledger.job(message.id).status == ("delayed" if delay else "done"))
    assert ("stranded" in operator.advice()) == bool(delay)


def test_a_worker_refuses_an_undeclared_queue_with_the_jobs_of_another_app(operator):
    broker = operator.open()
    broker.send([replace(work(), queue="theirs", task="other")])

    advice = operator.find("stranded")

    assert "@app.task(name='other')" in advice
    with pytest.raises(subprocess.CalledProcessError):
        operator.paste(advice.partition("run: ")[2], "--burst -p 1")


def test_a_paused_queue_is_resumed_and_then_consumed(operator):
    broker = operator.open()
    broker.send([work()])
    broker.pause(QUEUE)

    operator.paste(operator.find("paused"))
    operator.assert_gone("paused")
    operator.paste(operator.find("nobody-consumes"), "--burst -p 1")

    operator.assert_gone("nobody-consumes")


@on_sqlite
def test_a_worker_that_knows_the_task_is_started(operator):
    broker = operator.open()
    show(broker.consume([QUEUE], limit=1), queues=[QUEUE])
    broker.send([work()])

    operator.paste(operator.find("unknown-task"), "--burst -p 1")

    operator.assert_gone("unknown-task")


@pytest.mark.parametrize(("count", "name"), [(12, "dead-letters-grow"), (1, "dead-letters")])
def test_dead_letters_are_listed_and_replayed(operator, count, name):
    bury(operator.open(), count, Dead("failed", "boom", run=a_run()))
    advice = operator.find(name)

    assert "boom" in operator.paste(advice)
    operator.paste(advice.partition("then: ")[2], "--yes")

    operator.assert_gone(name)


@on_sqlite
def test_a_job_that_crashed_is_shown_and_replayed(operator):
    bury(operator.open(), 1, Dead("crashed", "SIGSEGV", crashes=3, run=a_run()))

    assert "SIGSEGV" in operator.paste(operator.find("crashes"))
    operator.paste(operator.find("dead-letters").partition("then: ")[2], "--yes")

    operator.assert_gone("crashes")


@on_sqlite
@pytest.mark.parametrize("name", ["store-unusable", "no-tables"])
def test_a_worker_creates_the_file_and_the_tables(operator, shared_world, name):
    if name == "no-tables":
        with contextlib.closing(sqlite3.connect(shared_world.path)) as connection:
            connection.execute("CREATE TABLE users (name)")

    operator.paste(operator.find(name), "--burst -p 1")

    operator.assert_gone(name)


@on_rabbitmq
def test_delayed_jobs_that_found_no_queue_are_replayed(operator, shared_world):
    broker = operator.open()
    broker.send([work()])
    with shared_world.channel() as channel:
        channel.queue_delete(shared_world.stored(QUEUE))
    broker.send([job(QUEUE, delay=1.0)])

    operator.paste(operator.find("lost-jobs"), "--yes")

    operator.assert_gone("lost-jobs")


@on_rabbitmq
def test_a_long_ledger_is_read_by_listing_jobs(operator, monkeypatch):
    monkeypatch.setattr(snapshot, "_LONGEST_REFRESH", 0.0)
    monkeypatch.setattr(follower, "_GATHERED_WITHIN", 3600.0)  # this process indexes nothing in time
    with contextlib.closing(operator.open()) as broker:
        broker.send([work()])

    operator.paste(operator.find("ledger-unread"))

    assert "ledger-unread" not in operator.advice()


@pytest.mark.parametrize("shared_world", ["sqlite", "postgres"], indirect=True)
def test_the_running_job_of_a_killed_worker_is_run_by_the_next(operator, shared_world):
    broker = operator.open()
    broker.send([message := work()])
    doomed = RemoteConsumer(shared_world.url, "shop", [QUEUE], limit=1)
    assert len(doomed.receive(1)) == 1
    assert "worker-silent" not in operator.advice()
    doomed.kill()

    operator.paste(operator.find("worker-silent"), "--burst -p 1")

    assert broker.ledger.job(message.id).status == "done"
    operator.assert_gone("worker-silent")
