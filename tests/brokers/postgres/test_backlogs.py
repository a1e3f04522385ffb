"""In a backlog, a worker's claim goes ahead of its outcomes, so two of its transactions are under way."""

import threading
from collections import Counter
from contextlib import closing, contextmanager

import pytest

from dibs.brokers.postgres.consumer import thread as consumer_thread
from dibs.brokers.postgres.consumer import worker_session
from dibs.brokers.sql import claimed_rows
from dibs.errors import BrokerError
from dibs.model.message import now_ms
from dibs.outcome import Dead, Done, Released
from tests.brokers.postgres.clerks import ids
from tests.brokers.postgres.consumers import HOUR, long_lease_fixture, no_upkeep_fixture  # noqa: F401
from tests.support.waiting import TIMEOUT, job, receive, until

pytestmark = pytest.mark.usefixtures("no_upkeep")

BATCH = 100
WAITING = "FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"
LOCK_A_RUNNING_JOB = "SELECT FROM dibs.dibs_states WHERE state = 2 OFFSET 50 LIMIT 1 FOR UPDATE"
LOCK_THE_WORKER = "SELECT FROM dibs.dibs_workers FOR UPDATE"


class Backlog:
    """A consumer in the background that holds a batch, and two further batches that wait."""

    def __init__(self, world, port=None):
        self.world = world
        self.sent = [job("a", task=f"t{n % 2}", keep=HOUR) for n in range(3 * BATCH)]
        world.open().send(self.sent)
        self.consumer = world.open(world.url_for(port=port), handover_timeout=TIMEOUT).consume(["a"], limit=BATCH)
        self.held = self.consumer.receive(BATCH)
        self.consumer.run_in_background()

    def settle_and_ask(self, others=None):
        """Give one turn of the thread the outcomes of the batch, and room for the next. `others` is by place."""
        mailbox, has_stopped, may_go = self.consumer._mailbox, threading.Event(), threading.Event()

        def collect(unfinished):
            del mailbox.collect
            has_stopped.set()
            may_go.wait(TIMEOUT)
            return mailbox.collect(unfinished)

        mailbox.collect = collect
        mailbox.post()
        assert has_stopped.wait(TIMEOUT)
        self.consumer.settle([(each, (others or {}).get(n, Done(b"1"))) for n, each in enumerate(self.held)])
        assert self.consumer.receive(BATCH) == []
        may_go.set()

    def states(self):
        return dict(self.world.sql("SELECT state, count(*) FROM dibs.dibs_jobs WHERE returns = 0 GROUP BY state"))

    @contextmanager
    def blocked_by(self, statement):
        with closing(self.world.connect()) as rival:
            rival.execute("BEGIN")
            rival.execute(statement)
            yield

    def refuse(self, change):
        self.world.sql(
            "CREATE FUNCTION dibs.refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE disk_full; END';"
            f"CREATE TRIGGER refuse BEFORE {change} EXECUTE FUNCTION dibs.refuse()"
        )


@pytest.fixture
def backlog(postgres_world, monkeypatch):
    monkeypatch.setattr(worker_session, "_LOCK_TIMEOUT", HOUR)
    return Backlog(postgres_world)


@pytest.mark.parametrize("others", [{}, {50: Dead("failed", "e")}], ids=["done", "one failure"])
def test_the_next_jobs_arrive_while_the_server_records_the_outcomes(backlog, others):
    with backlog.blocked_by(LOCK_A_RUNNING_JOB):
        backlog.settle_and_ask(others)

        assert ids(receive(backlog.consumer, BATCH)) == ids(backlog.sent[BATCH : 2 * BATCH])

    assert backlog.consumer.flush()
    assert backlog.states()[4] == BATCH - len(others)


def test_room_beyond_the_largest_claim_is_filled_by_the_next_turn(backlog, monkeypatch):
    monkeypatch.setattr(consumer_thread, "_LARGEST_CLAIM", 70)
    backlog.settle_and_ask()

    got = receive(backlog.consumer, BATCH)

    assert ids(got) == ids(backlog.sent[BATCH : 2 * BATCH])
    assert list(Counter(each.receipt[1] for each in got).values()) == [70, 30]


def test_a_claim_does_not_overtake_a_requeued_job(backlog):
    backlog.settle_and_ask({50: Released()})

    assert backlog.sent[50].id in ids(receive(backlog.consumer, BATCH))


def test_a_claim_that_goes_ahead_starts_no_job_of_a_paused_task(backlog):
    backlog.world.sql("INSERT INTO dibs.dibs_pauses (namespace, name, since) VALUES ('', 't1', %s)", [now_ms()])
    backlog.settle_and_ask()

    assert [each.message.task for each in receive(backlog.consumer, BATCH)] == ["t0"] * BATCH


@pytest.mark.parametrize("lock", [LOCK_THE_WORKER, LOCK_A_RUNNING_JOB], ids=["claim", "settle"])
def test_a_connection_that_ends_during_either_transaction_loses_nothing(backlog, lock):
    with backlog.blocked_by(lock):
        backlog.settle_and_ask()
        until(lambda: backlog.world.sql(f"SELECT pg_terminate_backend(pid, 10000) {WAITING}"))

    assert ids(receive(backlog.consumer, BATCH)) == ids(backlog.sent[BATCH : 2 * BATCH])
    until(backlog.consumer.flush)
    assert backlog.states() == {4: BATCH, 2: BATCH, 0: BATCH}
    assert (backlog.consumer.lost(), backlog.consumer._mailbox.refused) == ((), ())


def test_the_error_of_a_claim_does_not_count_against_the_outcomes(backlog):
    backlog.refuse("UPDATE ON dibs.dibs_states")
    backlog.settle_and_ask()

    with pytest.raises(BrokerError, match="is full"):
        receive(backlog.consumer, BATCH)

    assert backlog.states() == {4: BATCH, 0: 2 * BATCH}


def test_the_error_of_a_settle_strands_no_claimed_job(backlog):
    backlog.refuse("INSERT ON dibs.dibs_finished")
    backlog.settle_and_ask()
    until(lambda: backlog.consumer._mailbox._error)
    assert not backlog.consumer.flush()
    with pytest.raises(BrokerError, match="is full"):
        backlog.consumer.receive(BATCH)

    backlog.world.sql("DROP FUNCTION dibs.refuse CASCADE")
    until(lambda: backlog.consumer._mailbox._error is None and 4 in backlog.states())

    assert ids(receive(backlog.consumer, BATCH)) == ids(backlog.sent[BATCH : 2 * BATCH])
    assert backlog.states() == {4: BATCH, 2: BATCH, 0: BATCH}


def test_a_lost_receipt_in_a_backlog_is_refused_alone(backlog):
    backlog.world.sql("UPDATE dibs.dibs_states SET receipt = 1 << 20 WHERE seq = %s", [backlog.held[50].receipt[0]])
    backlog.settle_and_ask()

    until(lambda: backlog.consumer._mailbox.refused)

    assert list(backlog.consumer._mailbox.refused) == [backlog.held[50]]
    assert backlog.states() == {4: BATCH - 1, 2: BATCH + 1, 0: BATCH}


def test_through_a_pooler_a_batch_takes_one_round_trip_for_its_claim_and_one_for_its_settle(
    postgres_world, pgbouncer
):
    backlog = Backlog(postgres_world, pgbouncer.port)
    connection, costs = backlog.consumer._thread._session.connection, []

    for start in BATCH, 2 * BATCH:
        assert backlog.consumer.flush()
        before = connection.round_trips
        backlog.settle_and_ask()
        backlog.held = receive(backlog.consumer, BATCH)
        assert backlog.consumer.flush()
        costs.append(connection.round_trips - before)
        assert ids(backlog.held) == ids(backlog.sent[start : start + BATCH])

    assert connection.is_pooled
    assert min(costs) == 2  # a new minute adds one, for the statistics
    assert backlog.states() == {4: 2 * BATCH, 2: BATCH}


def test_a_flush_waits_for_the_outcomes_and_reports_the_jobs_that_were_claimed_meanwhile(backlog):
    consumer = backlog.consumer
    with backlog.blocked_by(LOCK_THE_WORKER):
        backlog.settle_and_ask()
        until(lambda: backlog.world.sql(f"SELECT 1 {WAITING}"))

    assert not consumer.flush()

    assert backlog.states() == {4: BATCH, 2: BATCH, 0: BATCH}
    assert len(consumer.receive(BATCH)) == BATCH
    assert consumer.flush()


def test_after_a_flush_nothing_is_claimed_until_the_next_receive(postgres_world):
    consumer = postgres_world.open().consume(["a"], limit=1)
    consumer.run_in_background()
    assert consumer.receive(1) == []

    assert consumer.flush()
    postgres_world.open().send([job("a")])

    assert consumer.flush()
    assert postgres_world.sql("SELECT state FROM dibs.dibs_jobs") == [(0,)]
    assert consumer.timeout() == 0
    assert len(receive(consumer, 1)) == 1


@pytest.mark.parametrize("queues", ["a", "ab"])
def test_after_a_claim_of_large_bodies_the_thread_waits_for_the_callers_new_limit(
    postgres_world, monkeypatch, queues
):
    monkeypatch.setattr(claimed_rows, "FEW_JOBS", 4)
    monkeypatch.setattr(claimed_rows, "MOST_BYTES", 1000)
    postgres_world.open().send([job(queue, b"x" * 1000) for queue in queues for _ in range(20)])
    consumer = postgres_world.open().consume(list(queues), limit=BATCH)
    consumer.run_in_background()
    got = []

    until(lambda: got.extend(consumer.receive(BATCH)) or got)
    for _ in range(2):
        consumer._mailbox.wait(consumer._mailbox.post(), TIMEOUT)

    assert len(got) == 2
    assert postgres_world.sql("SELECT count(*) FROM dibs.dibs_states WHERE state = 2") == [(2,)]
    assert consumer.timeout() == 0
    assert len(receive(consumer, 10)) == 10


def test_an_idle_worker_fills_more_room_than_a_small_claim_has(postgres_world):
    producer = postgres_world.open()
    consumer = postgres_world.open().consume(["a"], limit=BATCH + 1)
    consumer.run_in_background()
    producer.send([job("a")])
    got = []

    def has(count):
        got.extend(consumer.receive(BATCH + 1 - len(got)))
        return len(got) == count

    until(lambda: has(1))
    producer.send([job("a") for _ in range(BATCH)])

    until(lambda: has(BATCH + 1))
    assert len(set(ids(got))) == BATCH + 1
