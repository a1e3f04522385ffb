"""What a worker costs the server: connections, and round trips per job."""

import signal
from contextlib import closing

import pytest

from dibs import Dibs
from dibs.brokers.postgres import wakeups
from dibs.brokers.postgres.consumer import fast_path
from dibs.brokers.postgres.consumer import thread as consumer_thread
from dibs.outcome import Done
from dibs.system.polling import is_readable
from tests.brokers.postgres.consumers import HOUR, long_lease_fixture, no_polling_fixture, no_upkeep_fixture  # noqa: F401
from tests.support.waiting import job, receive, until
from tests.support.workers import Worker

APP = """
from dibs import Dibs, Every, Limit

app = Dibs()

@app.task(schedule=Every(seconds=1), limit=Limit("api", running=1))
def tick():
    return 7
"""


@pytest.mark.usefixtures("no_upkeep", "no_polling")
@pytest.mark.parametrize("queues", ["a", "abc"])
def test_a_settle_and_the_next_claim_share_one_round_trip(postgres_world, queues):
    broker = postgres_world.open()
    broker.send([job(queue) for queue in queues for _ in range(30)])
    consumer = broker.consume(list(queues), limit=1)
    (delivery,) = consumer.receive(1)
    consumer.run_in_background()
    connection = consumer._thread._session.connection
    costs, served = [], []

    for _ in range(21):
        before = connection.round_trips
        consumer.settle([(delivery, Done(b"1"))])
        (delivery,) = receive(consumer, 1)
        consumer._mailbox.wait(consumer._mailbox.post(), HOUR)  # until the turn has ended
        costs.append(connection.round_trips - before)
        served.append(delivery.message.queue)

    assert costs.count(1) >= 19  # a new minute adds one, for the statistics
    assert [served.count(queue) for queue in queues] == [21 // len(queues)] * len(queues)


@pytest.mark.usefixtures("no_upkeep", "no_polling")
@pytest.mark.parametrize(("queues", "cost"), [("a", 1), ("abcde", 2)])
def test_a_poll_of_few_queues_shares_that_round_trip(postgres_world, monkeypatch, queues, cost):
    monkeypatch.setattr(fast_path, "_POLL_LASTS", 0.0)
    broker = postgres_world.open()
    broker.send([job("a") for _ in range(10)])
    consumer = broker.consume(list(queues), limit=1)
    (delivery,) = consumer.receive(1)
    consumer.run_in_background()
    claimer, connection = consumer._thread._consumer.claimer, consumer._thread._session.connection
    monkeypatch.setattr(fast_path, "_POLL_LASTS", HOUR)
    costs = []

    for _ in range(5):
        before, claimer._next_poll = connection.round_trips, 0.0
        consumer.settle([(delivery, Done(b"1"))])
        (delivery,) = receive(consumer, 1)
        consumer._mailbox.wait(consumer._mailbox.post(), HOUR)  # until the turn has ended
        costs.append(connection.round_trips - before)
        assert not claimer.is_poll_due

    assert min(costs) == cost


@pytest.mark.usefixtures("no_upkeep", "no_polling")
def test_a_poll_that_travels_with_an_outcome_finds_a_job_that_was_not_announced(postgres_world, monkeypatch):
    consumer = postgres_world.open().consume(["a"], limit=2)
    postgres_world.open().send([job("a")])
    (delivery,) = receive(consumer, 1)
    consumer.run_in_background()
    assert consumer.receive(1) == []
    for _ in range(2):  # until the notification has been answered
        consumer._mailbox.wait(consumer._mailbox.post(), HOUR)
    postgres_world.open(postgres_world.url + "?notify=off").send([silent := job("a")])
    monkeypatch.setattr(wakeups.Polling, "is_imminent", True)
    consumer._thread._session.jobs.was_alone = True  # whatever autovacuum did

    consumer.settle([(delivery, Done(b"1"))])

    assert [each.message.id for each in receive(consumer, 1)] == [silent.id]


@pytest.mark.usefixtures("no_upkeep")
def test_a_worker_without_room_sets_no_timer_for_a_poll(postgres_world, monkeypatch):
    waits = []
    wait = consumer_thread.ConsumerThread._wait
    monkeypatch.setattr(wakeups, "_SHORTEST_NOTIFIED", HOUR)
    monkeypatch.setattr(wakeups, "_USUAL", HOUR)
    broker = postgres_world.open()
    broker.send([job("a"), job("a")])
    consumer = broker.consume(["a"], limit=1)
    (delivery,) = consumer.receive(1)
    consumer.run_in_background()
    consumer.settle([(delivery, Done(b"1"))])
    receive(consumer, 1)

    monkeypatch.setattr(
        consumer._thread, "_wait", lambda polls: (waits.append(polls), wait(consumer._thread, polls=polls))
    )
    until(lambda: consumer._mailbox.post() and waits)

    assert not any(waits)


@pytest.mark.usefixtures("no_upkeep", "no_polling")
def test_an_idle_worker_gets_a_new_job_in_one_round_trip(postgres_world):
    consumer = postgres_world.open().consume(["a"], limit=1)
    assert consumer.receive(1) == []
    consumer.run_in_background()
    assert consumer.receive(1) == []
    connection = consumer._thread._session.connection
    before = connection.round_trips

    postgres_world.open().send([job("a")])

    assert len(receive(consumer, 1)) == 1
    assert connection.round_trips == before + 1


@pytest.mark.usefixtures("no_upkeep", "no_polling")
def test_a_claimed_job_does_not_wait_for_the_next_statement(postgres_world, monkeypatch):
    consumer = postgres_world.open().consume(["a"], limit=1)
    assert consumer.receive(1) == []
    consumer.run_in_background()
    assert consumer.receive(1) == []
    was_woken = []

    def poll_if_due(shared):
        shared._connection.execute("SELECT 1").fetchall()
        was_woken.append(is_readable(consumer, 0.0))

    monkeypatch.setattr(fast_path.PipeliningClaimer, "poll_if_due", poll_if_due)
    postgres_world.open().send([job("a")])
    until(lambda: was_woken)

    assert was_woken == [True]


@pytest.mark.usefixtures("no_upkeep", "no_polling")
def test_a_step_of_a_chain_takes_five_round_trips(postgres_world):
    with closing(Dibs(postgres_world.url)) as app:
        link = app.task(name="link", queue="a")(lambda value: value)
        call = link.prepare(1)
        for _ in range(11):
            call = link.prepare(call.output)
        app.enqueue_many([call])
    consumer = postgres_world.open().consume(["a"], limit=2)
    (delivery,) = consumer.receive(2)
    consumer.run_in_background()
    connection = consumer._thread._session.connection
    costs, arrived = [], []

    for _ in range(11):
        before = connection.round_trips
        consumer.settle([(delivery, Done(b"1"))])
        until(lambda: arrived.extend(consumer.receive(2)) or arrived)  # a slot stays free, as in an idle worker
        delivery = arrived.pop()
        for _ in range(2):  # until the turn has ended, and any that follows from it
            consumer._mailbox.wait(consumer._mailbox.post(), HOUR)
        costs.append(connection.round_trips - before)

    # Four for the settle and one for the claim. A new minute can add one.
    assert costs.count(5) >= 9, costs


def test_a_worker_has_one_connection_whatever_it_does(postgres_world, tmp_path):
    (tmp_path / "ticking.py").write_text(APP)
    arguments = "ticking:app", "--url", postgres_world.url, "-p", "2"

    with Worker(*arguments, directory=tmp_path / "logs", env={}, cwd=tmp_path) as worker:
        worker.wait_ready()
        until(lambda: postgres_world.sql("SELECT 1 FROM dibs.dibs_jobs WHERE state = 4"))

        until(lambda: len(postgres_world.backends()) == 1)
        worker.signal(signal.SIGTERM)
        assert worker.wait() == 0
    assert postgres_world.sql("SELECT id FROM dibs.dibs_workers") == []
