"""What only `memory://` promises. The conformance tests hold the rest."""

import gc
import os
import select
import signal
import threading
from contextlib import closing

import pytest

from dibs import Dibs
from dibs.brokers import connect
from dibs.errors import JobExists
from tests.support.tracing import interrupt_every_line
from tests.support.waiting import job
from tests.sweeps.forking import fork_in_c


@pytest.fixture
def broker():
    return connect("memory://")


def ready(broker):
    return {queue.name: queue.ready for queue in broker.queues()}


def test_a_closed_consumer_is_not_woken_through_another_file(broker):
    reading, writing = os.pipe()
    consumer = broker.consume(["a"], limit=1)
    descriptor = consumer._session._mailbox.waker._writing
    consumer.close()
    reused = os.dup2(writing, descriptor)

    broker.send([job("a")])

    assert not select.select([reading], [], [], 0.0)[0]
    for each in (reading, writing, reused):
        os.close(each)


@pytest.mark.parametrize("limit", [1, 10])
def test_the_jobs_of_several_queues_come_by_priority_and_then_by_age(broker, limit):
    messages = [job(queue) for queue in "bbabcca"]
    broker.send([*messages, urgent := job("c", priority=9)])

    with closing(broker.consume(["a", "b", "c"], limit=limit)) as consumer:
        received = [each.message.id for _ in range(8) for each in consumer.receive(limit)]

    assert received == [message.id for message in [urgent, *messages]]


def test_a_nested_send_survives_the_rollback_of_the_interrupted_one(broker):
    broker.send([taken := job("a")])
    nested = []

    def refused():
        with pytest.raises(JobExists):
            broker.send([job("a"), taken])

    interrupt_every_line(refused, lambda: nested.append(broker.send([job("nested")])))

    assert ready(broker) == {"a": 1, "nested": len(nested)}


def test_nested_sends_are_merged_and_refused_at_once_during_a_drain():
    with closing(Dibs("memory://")) as app:
        unique = app.task(name="unique", unique=True)(lambda: None).using(delay=60)
        plain = app.task(name="plain")(lambda: 7)
        first, other, ids = unique.enqueue(), plain.enqueue(), set()
        app.broker.send([taken := job("a")])

        def handler():
            ids.add(unique.enqueue().id)
            with pytest.raises(JobExists):
                app.broker.send([taken])

        interrupt_every_line(app.drain, handler)

        assert ids == {first.id}
        assert other.result() == 7


def test_a_finalizer_can_send_while_the_rows_of_a_change_are_read(broker):
    broker.send([job("a"), job("a")])
    database = broker._engine.database

    with database.write():
        rows = database.connection.execute("UPDATE dibs_jobs SET returns = 0 RETURNING id")
        broker.send([job("nested")])
        assert len(rows.fetchall()) == 2

    assert ready(broker) == {"a": 2, "nested": 1}


def test_a_finalizer_can_send_while_its_broker_is_collected():
    answers = []

    class Owner:
        def __del__(self):
            answers.append(self.broker.send([job("a")]))

    gc.collect()
    broker, owner = connect("memory://"), Owner()
    owner.broker, owner.cycle = broker, owner
    del broker, owner
    gc.collect()

    assert answers == [None]


def test_a_fork_waits_for_a_transaction_and_the_child_has_its_own_copy(broker):
    begun, is_forking = threading.Event(), threading.Event()

    def send_slowly():
        with broker._engine.database.write():
            broker.send([job("a")])
            begun.set()
            is_forking.wait(30)

    thread = threading.Thread(target=send_slowly)
    thread.start()
    assert begun.wait(30)
    is_forking.set()
    if (pid := os.fork()) == 0:
        try:
            signal.alarm(30)
            broker.send([job("a")])
            os._exit(ready(broker)["a"])
        finally:
            os._exit(99)
    thread.join()

    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 2
    assert ready(broker) == {"a": 1}


def test_the_child_of_a_fork_from_c_ends_a_write_whose_rows_were_not_read(broker):
    database, begun, is_forked = broker._engine.database, threading.Event(), threading.Event()
    broker.send([job("a"), job("a")])

    def delete_slowly():
        with database.write():
            cursor = database.connection.execute("DELETE FROM dibs_jobs RETURNING seq")
            begun.set()
            is_forked.wait(30)
            cursor.fetchall()

    thread = threading.Thread(target=delete_slowly)
    thread.start()
    assert begun.wait(30)
    if (pid := fork_in_c()) == 0:
        try:
            signal.alarm(30)
            broker.send([job("a")])
            os._exit(ready(broker)["a"])
        finally:
            os._exit(99)
    is_forked.set()
    thread.join()

    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 3
