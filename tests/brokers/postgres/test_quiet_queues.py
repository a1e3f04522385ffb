"""A poll of many queues searches only those that may have changed, and still finds every job."""

import pytest

from dibs.brokers.postgres.consumer import quiet_queues
from dibs.brokers.postgres.tables import job_table
from dibs.model.message import now_ms
from dibs.model.pauses import PausedTask
from dibs.outcome import Released
from tests.brokers.postgres.consumers import HOUR
from tests.support.waiting import job, receive

QUEUES = [f"q{number}" for number in range(30)]


@pytest.fixture
def searched(monkeypatch):
    """The queues of each search."""
    found, send = [], job_table.PostgresJobTable.send_peek
    monkeypatch.setattr(quiet_queues, "_LINGERS", 0.0)
    monkeypatch.setattr(job_table, "BOOKMARKS_LAST", HOUR)
    monkeypatch.setattr(
        job_table.PostgresJobTable, "send_peek", lambda own, *values: found.append(values[1]) or send(own, *values)
    )
    return found


@pytest.fixture
def silent(postgres_world):
    return postgres_world.open(postgres_world.url + "?notify=off")


@pytest.fixture
def consumer(postgres_world, searched):
    """Its queues are quiet, and it polls once in each `receive`."""
    made = postgres_world.open().consume(QUEUES, limit=1)
    assert made.receive(1) == made.receive(1) == []
    searched.clear()
    return made


def test_a_poll_searches_the_first_queue_and_those_with_new_jobs(consumer, silent, searched):
    silent.send([sent := job("q17")])

    assert [each.message.id for each in consumer.receive(1)] == [sent.id]
    assert searched == [["q0"], ["q17"]]


def test_a_strict_order_sees_a_job_in_a_quiet_queue(consumer, silent):
    consumer.use_strict_order()
    silent.send([job("q20"), job("q20")])
    (_,) = consumer.receive(1)

    silent.send([urgent := job("q5")])

    assert [each.message.id for each in consumer.receive(1)] == [urgent.id]


def test_a_quiet_queue_keeps_the_time_of_its_delayed_job(consumer, silent):
    silent.send([sent := job("q17", delay=0.5)])

    assert [each.message.id for each in receive(consumer, 1)] == [sent.id]


def test_a_job_that_another_worker_gives_back_is_found(postgres_world, silent, searched):
    silent.send([sent := job("q17")])
    other, consumer = silent.consume(["q17"], limit=1), postgres_world.open().consume(QUEUES, limit=1)
    (delivery,) = other.receive(1)
    assert consumer.receive(1) == consumer.receive(1) == []

    other.settle([(delivery, Released())])

    assert [each.message.id for each in consumer.receive(1)] == [sent.id]


def test_a_job_of_a_paused_queue_is_found_after_the_pause(consumer, silent):
    silent.pause("q17")
    silent.send([sent := job("q17")])
    assert consumer.receive(1) == consumer.receive(1) == []

    silent.resume("q17")

    assert [each.message.id for each in consumer.receive(1)] == [sent.id]


def test_a_paused_task_is_known_although_the_first_queue_is_paused(consumer, silent):
    silent.pause("q0")
    silent.pause_task(PausedTask(task="mail", since=now_ms(), until=None))

    assert consumer.receive(1) == []
    assert consumer._thread._consumer.claimer.state.has_pauses


def test_a_job_that_no_snapshot_reveals_is_found_when_the_bookmarks_expire(postgres_world, consumer, silent):
    silent.send([sent := job("q17")])
    postgres_world.sql("UPDATE dibs.dibs_states SET xid = '3'")  # as if a crash had undone its claim
    assert consumer.receive(1) == []

    consumer._thread._consumer.claimer.quiet_queues._expiry = consumer._thread._session.jobs._expiry = 0.0

    assert [each.message.id for each in consumer.receive(1)] == [sent.id]
