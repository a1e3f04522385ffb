"""What an idle worker costs PostgreSQL in a minute. The server is real, and the worker's clock skips its waits."""

import sys
import threading
import time
from types import SimpleNamespace

import pytest

from dibs.brokers.postgres import wakeups
from tests.brokers.postgres.consumers import idle_worker
from tests.support.proxy import Proxy
from tests.support.waiting import until

STATEMENTS, RECEIVED_BYTES = 150, 20_000


@pytest.fixture
def skipped(monkeypatch):
    """The seconds by which the monotonic clock of each thread is ahead, in the broker's modules."""
    own = threading.local()
    clock = SimpleNamespace(**{**vars(time), "monotonic": lambda: time.monotonic() + getattr(own, "seconds", 0.0)})
    for name, module in list(sys.modules.items()):
        if name.startswith("dibs.brokers.") and getattr(module, "time", None) is time:
            monkeypatch.setattr(module, "time", clock)
    own.clock = clock
    return own


@pytest.mark.parametrize("queues", [1, 200])
def test_an_idle_worker_beside_another_stays_within_its_budget(postgres_world, monkeypatch, request, queues):
    monkeypatch.setattr(wakeups, "_DOZES_AFTER", 0.1)
    names = [f"queue-{number}" for number in range(queues)]
    with Proxy(postgres_world.node.port) as proxy:
        other, worker = idle_worker(postgres_world, names), idle_worker(postgres_world, names, port=proxy.port)
        until(lambda: other._thread._doze.is_flagged and worker._thread._doze.is_flagged)
        own, thread, readings = request.getfixturevalue("skipped"), worker._thread, []
        events, clock = thread._events, own.clock

        def poll(milliseconds):
            readings.append((clock.monotonic(), thread._session.connection.statements, proxy.passed["to the client"]))
            if readings[-1][0] > readings[0][0] + 130:
                return events.poll(milliseconds)
            own.seconds = getattr(own, "seconds", 0.0) + milliseconds / 1000
            return events.poll(0)

        thread._events = SimpleNamespace(poll=poll)
        until(lambda: readings and readings[-1][0] > readings[0][0] + 130)
        worker.close()

    first = next(each for each in readings if each[0] > readings[0][0] + 10)
    seconds, statements, received = (last - start for last, start in zip(readings[-1], first, strict=True))
    assert 60 < statements / seconds * 60 <= STATEMENTS
    assert received / seconds * 60 <= RECEIVED_BYTES
