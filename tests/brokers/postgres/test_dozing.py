"""A dozing worker misses nothing. Its routine turn never comes here, so only its pulse can tell it of a change."""

import math
import time
from contextlib import closing

import pytest

from dibs import Dibs, Every, Limit
from dibs.brokers.postgres import wakeups
from dibs.brokers.postgres.consumer import doze, lease
from dibs.brokers.sql.reconciling import reconciler
from dibs.outcome import Done
from tests.brokers.postgres.consumers import HOUR, hold, idle_worker, long_lease_fixture  # noqa: F401
from tests.support.proxy import Proxy
from tests.support.waiting import job, receive, until


@pytest.fixture(autouse=True)
def findings(monkeypatch):
    """What each pulse has called for, by its `Doze`."""
    found, take_pulse = {}, doze.Doze.take_pulse

    def note(own, prefix):
        found.setdefault(own, []).append(take_pulse(own, prefix))
        return found[own][-1]

    monkeypatch.setattr(doze.Doze, "take_pulse", note)
    for module, values in (
        (wakeups, {"_DOZES_AFTER": 0.05, "_LONG_IDLE": 0.05}),
        (doze, {"_PULSE_EVERY": 0.01, "_CHORES_EVERY": HOUR}),
    ):
        for name, value in values.items():
            monkeypatch.setattr(module, name, value)
    return found


@pytest.fixture
def dozing(findings):
    """Return a function that waits until a consumer's pulses find nothing."""

    def wait(consumer):
        pulses = findings.setdefault(consumer._thread._doze, [])
        before = len(pulses)
        until(lambda: len(pulses) >= before + 2 and not any(map(any, pulses[-2:])))
        return consumer

    return wait


@pytest.fixture
def silent(postgres_world):
    """An app that notifies no worker."""
    with closing(Dibs(postgres_world.url + "?notify=off")) as app:
        app.task(name="plain", queue="a")(lambda: None)
        app.task(name="limited", queue="a", limit=Limit("api", running=1))(lambda: None)
        yield app


@pytest.mark.parametrize("others", [0, 20])
@pytest.mark.parametrize(("task", "delay"), [("plain", None), ("plain", 0.3), ("limited", None)])
def test_a_job_without_a_notification_is_found(postgres_world, dozing, silent, others, task, delay):
    consumer = dozing(idle_worker(postgres_world, [*map(str, range(others)), "a"]))

    sent = silent.tasks[task].using(delay=delay).enqueue()

    assert [each.message.id for each in receive(consumer, 1)] == [sent.id]


def test_a_job_is_found_through_a_pooler(postgres_world, dozing, pgbouncer):
    consumer = dozing(idle_worker(postgres_world, port=pgbouncer.port))

    postgres_world.open().send([sent := job("a")])

    assert [each.message.id for each in receive(consumer, 1)] == [sent.id]


def test_a_job_is_found_whose_transaction_was_open_during_the_pulses(postgres_world, dozing, silent):
    consumer = dozing(idle_worker(postgres_world))
    with postgres_world.connect(autocommit=False) as connection:
        (sent,) = silent.enqueue_in(connection, [silent.tasks["plain"].prepare()])
        postgres_world.open().send([job("other")])
        dozing(consumer)

    assert [each.message.id for each in receive(consumer, 1)] == [sent.id]


def test_a_delayed_job_is_not_forgotten_while_the_worker_dozes(postgres_world, dozing, monkeypatch):
    monkeypatch.setattr("dibs.brokers.postgres.consumer.thread.NOTICE", 0.1)
    postgres_world.open().send([sent := job("a", delay=1.5)])

    assert [each.message.id for each in receive(idle_worker(postgres_world), 1)] == [sent.id]


def test_a_queue_that_is_resumed_without_a_notification_is_served(postgres_world, silent):
    sent = silent.tasks["plain"].enqueue()
    silent.broker.pause("a")
    consumer = idle_worker(postgres_world)
    assert receive(consumer, 1, within=0.5) == []

    silent.broker.resume("a")

    assert [each.message.id for each in receive(consumer, 1)] == [sent.id]


@pytest.mark.usefixtures("long_lease")
def test_an_announced_job_goes_ahead_of_the_chores(postgres_world, dozing, monkeypatch):
    monkeypatch.setattr(reconciler, "_CHECK_EVERY", 0.0)
    monkeypatch.setattr(wakeups, "_DOZES_AFTER", 1.5)
    monkeypatch.setattr("dibs.brokers.postgres.consumer.thread._CLOCK_EVERY", HOUR)
    consumer = dozing(idle_worker(postgres_world))
    thread, put, trips = consumer._thread, consumer._mailbox.put, []
    monkeypatch.setattr(doze, "_PULSE_EVERY", HOUR)
    until(lambda: thread._mailbox.next_schedule_poll > time.monotonic() + HOUR / 2)
    connection = thread._session.connection
    before = connection.round_trips
    consumer._mailbox.put = lambda *args, **kwargs: trips.append(connection.round_trips) or put(*args, **kwargs)

    postgres_world.open().send([job("a")])

    assert (len(receive(consumer, 1)), trips[0]) == (1, before + 1)


def test_the_job_of_a_worker_that_dies_is_taken_over(postgres_world, dozing):
    with Proxy(postgres_world.node.port) as proxy:
        dying, delivery = hold(postgres_world, port=proxy.port)
        survivor = dozing(idle_worker(postgres_world))

        proxy.refuse()
        proxy.cut()

        assert [each.message.id for each in receive(survivor, 1)] == [delivery.message.id]
        dying.close(lambda: 0)


def test_a_worker_is_watched_closely_from_its_job_until_it_dozes_again(postgres_world, dozing):
    watcher, other = idle_worker(postgres_world), idle_worker(postgres_world, ["b"])

    def is_watching():
        return getattr(watcher._thread._doze._last, "watches_unflagged", None)

    until(lambda: is_watching() is False)
    postgres_world.open().send([job("b")])
    (delivery,) = receive(other, 1)
    until(is_watching)
    dozing(watcher)
    assert is_watching()
    other.settle([(delivery, Done(b"1"))])
    assert other.receive(1) == []
    until(lambda: is_watching() is False)


@pytest.mark.usefixtures("long_lease")
@pytest.mark.parametrize("task", ["plain", "limited"])
def test_the_first_job_after_a_doze_is_watched_without_waiting_for_a_pulse(postgres_world, silent, monkeypatch, task):
    watcher, other = idle_worker(postgres_world, ["b"]), idle_worker(postgres_world)
    own = watcher._thread._doze
    until(lambda: own._last and not own._last.watches_unflagged and own.next_pulse <= time.monotonic() + 0.01)
    take_pulse = own.take_pulse

    def take_last_pulse(prefix):
        found = take_pulse(prefix)
        own._next_pulse = time.monotonic() + HOUR
        return found

    monkeypatch.setattr(own, "take_pulse", take_last_pulse)
    until(lambda: own.next_pulse > time.monotonic() + HOUR / 2)

    silent.tasks[task].enqueue()

    assert len(receive(other, 1)) == 1
    until(lambda: own._last and own._last.watches_unflagged)


def test_a_worker_that_would_not_notify_is_always_watched_closely(postgres_world, dozing):
    dozing(idle_worker(postgres_world, query="?notify=off"))

    assert dozing(idle_worker(postgres_world))._thread._doze._last.watches_unflagged


def test_a_worker_behind_a_pooler_relies_on_no_flag(postgres_world, dozing, pgbouncer):
    assert dozing(idle_worker(postgres_world))._thread._doze.is_flagged

    assert dozing(idle_worker(postgres_world, port=pgbouncer.port))._thread._doze._last.watches_unflagged


def test_the_lease_is_renewed(postgres_world, dozing, monkeypatch):
    monkeypatch.setattr(doze, "_BEATS", lease.LEASE / 0.02)
    consumer = dozing(idle_worker(postgres_world))
    before = postgres_world.sql("SELECT beat FROM dibs.dibs_sessions"), consumer._mailbox.lease_end

    until(lambda: consumer._mailbox.lease_end > before[1] + 0.1)

    assert postgres_world.sql("SELECT beat FROM dibs.dibs_sessions") > before[0]


def test_a_job_is_deleted_when_its_keep_ends(postgres_world, dozing):
    broker = postgres_world.open()
    broker.send([sent := job("b", keep=1, delay=HOUR)])
    dozing(idle_worker(postgres_world))

    broker.cancel([sent.id])

    until(lambda: broker.ledger.status(sent.id) is None)


def test_the_sums_of_a_long_job_are_written_before_the_worker_dozes(postgres_world, dozing):
    consumer = idle_worker(postgres_world)
    postgres_world.open().send([job("a", task="long")])
    (delivery,) = receive(consumer, 1)
    until(lambda: consumer._thread._polling.may_doze)

    consumer.settle([(delivery, Done(b"1"))])
    assert consumer.receive(1) == []
    dozing(consumer)

    assert consumer._thread._consumer._recorder._next_write == math.inf


def test_a_new_schedule_ticks(postgres_world, dozing, silent):
    consumer = dozing(idle_worker(postgres_world))

    silent.schedules.put("often", Every(seconds=1), silent.tasks["plain"].prepare())

    assert [each.message.task for each in receive(consumer, 1)] == ["plain"]


def test_a_worker_that_comes_or_goes_is_noticed(postgres_world, dozing):
    consumer = dozing(idle_worker(postgres_world))

    other = idle_worker(postgres_world)
    until(lambda: consumer._thread._consumer.fewest_workers == 2)
    dozing(consumer)
    other.close()
    until(lambda: consumer._thread._consumer.fewest_workers == 1)


def test_a_lost_connection_is_replaced(postgres_world, dozing, silent):
    with Proxy(postgres_world.node.port) as proxy:
        consumer = dozing(idle_worker(postgres_world, port=proxy.port))

        proxy.cut()
        sent = silent.tasks["plain"].enqueue()

        assert [each.message.id for each in receive(consumer, 1)] == [sent.id]
        consumer.close()
