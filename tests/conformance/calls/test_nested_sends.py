"""A signal handler, a finalizer or a logging handler may send while its thread is inside another call."""

import pytest

from dibs.brokers.contract import Queue
from dibs.errors import BrokerBusy
from tests.support.tracing import interrupt_every_line
from tests.support.waiting import job, until


@pytest.mark.parametrize("call", ["one job", "batch", "read", "pause"])
def test_a_nested_send_is_stored_or_refused_and_never_waits_for_its_own_thread(world, call):
    broker = world.open()
    broker.declare([Queue(name="nested")])
    broker.send([job("a")])
    calls = {
        "one job": lambda: broker.send([job("a")]),
        "batch": lambda: broker.send([job("a"), job("a")]),
        "read": broker.queues,
        "pause": lambda: broker.pause("other"),
    }
    stored = []

    def handler():
        try:
            broker.send([message := job("nested")])
        except BrokerBusy as error:
            # SQLite has one writer, so nothing can commit in the middle of a transaction.
            if not (world.name == "sqlite" and call in {"batch", "pause"} and "signal handler" in str(error)):
                raise
        else:
            stored.append(message)

    interrupt_every_line(calls[call], handler)

    expected = {("a", {"one job": 2, "batch": 3}.get(call, 1)), ("nested", len(stored))}
    until(lambda: expected <= {(queue.name, queue.ready) for queue in broker.queues(["a", "nested"])})
    assert stored
