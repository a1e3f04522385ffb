"""What the tests of workers on PostgreSQL share."""

import math
from collections import Counter

import pytest

from dibs import Dibs
from dibs.brokers.postgres import wakeups
from dibs.brokers.postgres.consumer import depths, fast_path, lease, recovery
from dibs.brokers.postgres.consumer import thread as consumer_thread
from dibs.brokers.sql.consumer import pruner
from dibs.brokers.sql.ledger import recorder
from dibs.schedules.registrations import Registration
from tests.support.waiting import job, receive, until

HOUR = 3600.0


@pytest.fixture(name="long_lease")
def long_lease_fixture(monkeypatch):
    """No lease runs out and no heartbeat is due during the test, however busy the machine is."""
    monkeypatch.setattr(lease, "LEASE", HOUR)


@pytest.fixture(name="no_polling")
def no_polling_fixture(monkeypatch):
    """A consumer that has found no job looks again only when it is woken."""
    monkeypatch.setattr(wakeups.Polling, "plan", lambda polling, *_, **__: setattr(polling, "due", math.inf))


@pytest.fixture(name="no_upkeep")
def no_upkeep_fixture(monkeypatch, long_lease):
    monkeypatch.setattr(pruner, "_EVERY", math.inf)
    monkeypatch.setattr(recorder, "_WRITE_AFTER", math.inf)
    monkeypatch.setattr(fast_path, "_POLL_LASTS", HOUR)
    monkeypatch.setattr(recovery, "_CHECK_EVERY", HOUR)
    monkeypatch.setattr(consumer_thread, "_CLOCK_EVERY", HOUR)
    monkeypatch.setattr(depths.PostgresDepths, "step", lambda _: None)


@pytest.fixture(name="let_judge")
def let_judge_fixture(monkeypatch):
    """Return a function that waits until the newest worker has looked for dead workers often enough to act."""
    looks = Counter()
    look = recovery.Recovery.check

    def count(checker):
        has_recovered = look(checker)
        looks[checker._lease.identity.id] += 1
        return has_recovered

    def let_judge(world):
        ((judge,),) = world.sql("SELECT max(id) FROM dibs.dibs_workers")
        before = looks[judge]
        until(lambda: looks[judge] >= before + 3)

    monkeypatch.setattr(recovery.Recovery, "check", count)
    monkeypatch.setattr(recovery, "_CHECK_EVERY", 0.02)
    return let_judge


def hold(world, *, port=None):
    """Return a new consumer of the queue "a", and the delivery of a new job that it holds."""
    world.open().send([job("a")])
    consumer = world.open(world.url_for(port=port)).consume(["a"], limit=1)
    (delivery,) = receive(consumer, 1)
    return consumer, delivery


def status(world, delivery):
    return world.open().ledger.job(delivery.message.id).status


def advisory_locks(world):
    query = "SELECT 1 FROM pg_locks JOIN pg_database ON oid = database WHERE locktype = 'advisory' AND datname = %s"
    return len(world.sql(query + " AND objsubid = 1 AND mode = 'ExclusiveLock'", [world.database]))


def make_steady(world):
    world.sql("UPDATE dibs.dibs_sessions SET steady = steady - interval '2 hours'")


def idle_worker(world, queues=("a",), *, port=None, query=""):
    """Return a consumer with a free slot that runs schedules and reconciles, as a worker's does."""
    consumer = world.open(world.url_for(port=port) + query).consume(list(queues), limit=1)
    catalog = Dibs("memory://").schedules._pack_catalog()
    registration = Registration(started=1, queues=tuple(queues), catalog=catalog)
    consumer.run_in_background()
    consumer.schedule(registration)
    consumer.reconcile(registration)
    assert consumer.receive(1) == []
    return consumer
