"""A worker outlasts a broken connection and a server that is down or full. It keeps its jobs and its outcomes."""

from contextlib import closing

import pytest

from dibs.brokers.postgres import errors
from dibs.brokers.postgres.consumer import lease, worker_session
from dibs.brokers.postgres.consumer.fast_path import PipeliningClaimer
from dibs.brokers.sql.consumer.consumer import SqlConsumer
from dibs.brokers.sql.consumer.held import Held
from dibs.brokers.sql.workers import CLAIM_BITS
from dibs.brokers.tables.states import RUNNING
from dibs.errors import AccessRefused, BrokerBusy, BrokerUnavailable, StoreGone
from dibs.outcome import Done
from tests.brokers.postgres.consumers import hold, long_lease_fixture, no_polling_fixture, status  # noqa: F401
from tests.support.proxy import Proxy
from tests.support.waiting import job, receive, until

pytestmark = pytest.mark.usefixtures("long_lease")


def lose_first_answer(monkeypatch, method, *, is_cut=True):
    """Let the server commit the next claim or settle, and fail before the consumer learns of it."""
    original = getattr(SqlConsumer, method)

    def lose(consumer, argument):
        monkeypatch.setattr(SqlConsumer, method, original)
        held = Held()
        held.add(list(consumer._claimer.held.values()))
        original(consumer, argument)
        consumer._claimer.held = held
        if not is_cut:
            raise BrokerBusy("a later statement failed")
        consumer._connection.close()
        raise errors.lost("the server", "cut")

    monkeypatch.setattr(SqlConsumer, method, lose)


@pytest.mark.parametrize("is_cut", [True, False])
def test_a_claim_whose_answer_was_lost_is_requeued_at_no_cost(postgres_world, monkeypatch, is_cut):
    postgres_world.open().send([message := job("a")])
    consumer = postgres_world.open().consume(["a"], limit=1)
    lose_first_answer(monkeypatch, "receive", is_cut=is_cut)

    (delivery,) = receive(consumer, 1)

    assert (delivery.message.id, delivery.returns) == (message.id, 0)


def test_a_claim_that_an_earlier_connection_delivers_late_is_requeued_after_a_lease(postgres_world):
    with Proxy(postgres_world.node.port) as proxy:
        consumer = postgres_world.open(postgres_world.url_for(port=proxy.port)).consume(["a"], limit=1)
        with closing(consumer):
            proxy.cut()
            assert consumer.receive(1) == []
            postgres_world.open().send([message := job("a")])
            postgres_world.sql("UPDATE dibs.dibs_states SET state = %s, receipt = %s", [RUNNING, 1 << CLAIM_BITS])

            consumer._thread._next_comparison -= lease.LEASE

            assert [each.message.id for each in receive(consumer, 1)] == [message.id]


def test_a_cut_between_the_round_trips_of_a_claim_strands_no_job(postgres_world, monkeypatch):
    postgres_world.open().send(sent := [job("a"), *(job("b") for _ in range(3))])
    consumer = postgres_world.open().consume(["a", "b"], limit=4)
    collect = PipeliningClaimer.collect_claims

    def collect_and_cut(pipelining):
        monkeypatch.setattr(PipeliningClaimer, "collect_claims", collect)
        with closing(pipelining._connection):
            return collect(pipelining)

    monkeypatch.setattr(PipeliningClaimer, "collect_claims", collect_and_cut)

    assert {each.message.id for each in receive(consumer, 4)} == {each.id for each in sent}


def test_an_outcome_whose_answer_was_lost_is_not_reported_as_refused(postgres_world, monkeypatch):
    consumer, delivery = hold(postgres_world)
    lose_first_answer(monkeypatch, "settle")

    consumer.settle([(delivery, Done())])

    assert status(postgres_world, delivery) == "done"


def test_closing_requeues_the_jobs_that_the_caller_has_not_taken(postgres_world):
    broker = postgres_world.open()
    broker.send([message := job("a")])
    consumer = broker.consume(["a"], limit=1)
    consumer.run_in_background()
    assert consumer.receive(1) == []
    until(lambda: broker.ledger.job(message.id).status == "running")

    consumer.close()

    assert broker.ledger.job(message.id).status == "ready"


def test_jobs_that_arrive_after_the_room_has_gone_are_requeued(postgres_world):
    broker = postgres_world.open()
    broker.send([message := job("a")])
    consumer = broker.consume(["a"], limit=1)
    consumer.run_in_background()
    assert consumer.receive(1) == []
    until(lambda: consumer.receive(0) == [] if consumer._mailbox._arrived else False)

    until(lambda: broker.ledger.job(message.id).status == "ready")

    assert consumer.receive(0) == []


@pytest.mark.usefixtures("no_polling")
def test_outcomes_outlast_an_outage_and_the_worker_listens_again(postgres_world):
    consumer, delivery = hold(postgres_world)
    consumer.run_in_background()
    postgres_world.node.stop()

    consumer.settle([(delivery, Done(b"7"))])
    assert consumer.receive(1) == []
    postgres_world.node.start()

    broker = postgres_world.open()
    until(lambda: broker.ledger.job(delivery.message.id).result == b"7")
    until(lambda: consumer._thread._polling.due > 0)
    broker.send([later := job("a")])
    assert [each.message.id for each in receive(consumer, 1)] == [later.id]


def test_in_the_background_no_call_waits_for_a_silent_network(postgres_world):
    with Proxy(postgres_world.node.port) as proxy:
        consumer, delivery = hold(postgres_world, port=proxy.port)
        with closing(consumer):
            consumer.run_in_background()
            consumer._mailbox.wait = pytest.fail

            with proxy.silence():
                consumer.settle([(delivery, Done())])
                assert consumer.receive(1) == []
                until(lambda: proxy.held["to the server"])
                assert status(postgres_world, delivery) == "running"

    assert status(postgres_world, delivery) == "done"


def test_a_worker_that_is_cut_off_for_a_lease_counts_its_jobs_as_lost_until_it_is_back(postgres_world, monkeypatch):
    monkeypatch.setattr(lease, "LEASE", 0.5)
    with Proxy(postgres_world.node.port) as proxy:
        consumer, delivery = hold(postgres_world, port=proxy.port)
        with closing(consumer):
            with proxy.silence():
                until(lambda: list(consumer.lost()) == [delivery])

            until(lambda: not consumer.lost())
            consumer.settle([(delivery, Done())])

    assert status(postgres_world, delivery) == "done"


def test_a_worker_waits_for_a_free_connection(postgres_world, caplog):
    consumer, delivery = hold(postgres_world)
    consumer.run_in_background()
    limit = f"ALTER DATABASE {postgres_world.database} CONNECTION LIMIT"
    postgres_world.sql(f"{limit} 0")
    postgres_world.sql("SELECT pg_terminate_backend(unnest(%s::int[]), 60000)", [postgres_world.backends()])
    consumer.settle([(delivery, Done())])
    assert consumer.receive(0) == []
    until(lambda: "limit of connections" in caplog.text)

    postgres_world.sql(f"{limit} -1")

    broker = postgres_world.open()
    until(lambda: broker.ledger.job(delivery.message.id).status == "done")
    assert consumer.receive(0) == []


def test_a_caller_that_waits_is_told_why_the_server_does_not_answer(postgres_world):
    consumer = postgres_world.open().consume(["a"], limit=1)
    postgres_world.node.stop()
    consumer._database.timeout = 0.05

    with pytest.raises(BrokerUnavailable, match=str(postgres_world.node.port)):
        consumer.receive(1)

    consumer.close()


def test_a_refused_outcome_is_reported_and_kept(postgres_world):
    consumer, delivery = hold(postgres_world)
    consumer.run_in_background()
    postgres_world.sql("REVOKE INSERT ON dibs.dibs_finished FROM app")
    consumer.settle([(delivery, Done())])

    with pytest.raises(AccessRefused):
        receive(consumer, 1)

    postgres_world.sql("GRANT INSERT ON dibs.dibs_finished TO app")
    consumer.close()
    assert status(postgres_world, delivery) == "done"


def test_heartbeats_go_on_while_an_outcome_waits_for_a_lock(postgres_world, monkeypatch):
    monkeypatch.setattr(lease, "LEASE", 1.0)
    monkeypatch.setattr(worker_session, "_LOCK_TIMEOUT", 0.05)
    consumer, delivery = hold(postgres_world)
    consumer.run_in_background()
    with closing(postgres_world.connect(autocommit=False)) as blocker:
        blocker.execute("SELECT FROM dibs.dibs_states FOR UPDATE")
        consumer.settle([(delivery, Done())])

        with pytest.raises(BrokerBusy):
            receive(consumer, 1)
        ((now,),) = postgres_world.sql("SELECT now()")
        until(lambda: postgres_world.sql("SELECT 1 FROM dibs.dibs_sessions WHERE beat > %s", [now]))

    consumer.close()
    assert status(postgres_world, delivery) == "done"


def test_a_dropped_schema_stops_the_consumer(postgres_world):
    consumer = postgres_world.open().consume(["a"], limit=1)
    assert consumer.receive(0) == []
    postgres_world.sql("ALTER SCHEMA dibs RENAME TO elsewhere")

    for _ in range(2):
        with pytest.raises(StoreGone):
            consumer.receive(1)
