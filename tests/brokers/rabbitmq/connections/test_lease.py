"""A lease ends before the server can close a connection for silence, and not while the server is merely slow."""

from types import SimpleNamespace

import pytest

from dibs.brokers.rabbitmq.amqp import lease
from dibs.worker.options import INTERRUPT_TIMEOUT

HEARTBEAT = 16


class Played:
    """A connection and its clock. The lease is checked once a second."""

    def __init__(self, monkeypatch):
        self.now, self.ended_at = 0.0, None
        self.connection = SimpleNamespace(is_open=True, bytes_received=0, params=SimpleNamespace(heartbeat=HEARTBEAT))
        loop = SimpleNamespace(call_later=lambda *_: None)
        monkeypatch.setattr(lease, "time", SimpleNamespace(monotonic=lambda: self.now))
        monkeypatch.setattr(lease, "asyncio", SimpleNamespace(get_running_loop=lambda: loop))
        self.lease = lease.Lease(self.connection, self._on_end)

    def run(self, seconds, *, bytes_per_second=0):
        for _ in range(seconds):
            self.now += 1
            self.connection.bytes_received += bytes_per_second
            self.lease._check()

    def _on_end(self):
        self.ended_at = self.ended_at or self.now


@pytest.fixture
def played(monkeypatch):
    return Played(monkeypatch)


@pytest.mark.parametrize("bytes_per_second", [0, 8], ids=["both ways", "one way"])
def test_a_lease_ends_shortly_before_two_heartbeats_after_the_last_answered_request(played, bytes_per_second):
    played.run(15)
    played.lease.renew(sent=10)

    played.run(100, bytes_per_second=bytes_per_second)

    assert 1.75 * HEARTBEAT < played.ended_at - 10 < 2 * HEARTBEAT
    assert played.ended_at + INTERRUPT_TIMEOUT + 1 < 10 + lease.stop_delay(HEARTBEAT)


def test_a_slow_download_in_front_of_the_answer_is_not_silence(played):
    played.run(300, bytes_per_second=10_000)

    assert played.ended_at is None


def test_during_an_alarm_the_heartbeats_of_the_server_are_enough(played):
    played.lease.is_blocked = True

    for _ in range(10):
        played.run(HEARTBEAT - 1)
        played.run(1, bytes_per_second=8)

    assert played.ended_at is None
    played.run(2 * HEARTBEAT - 1)
    assert played.ended_at is not None


@pytest.mark.parametrize("is_answered", [True, False])
def test_after_a_freeze_the_server_gets_a_moment_to_answer(played, is_answered):
    played.now += 2.5 * HEARTBEAT
    played.run(2)
    assert played.ended_at is None

    if is_answered:
        played.lease.renew(sent=played.now)
    played.run(2)

    assert (played.ended_at is None) == is_answered
