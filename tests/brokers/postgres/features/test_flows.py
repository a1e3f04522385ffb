"""What is special about flows on PostgreSQL: the application's transaction, concurrent writers, and their cost."""

import time
from contextlib import closing

import psycopg
import pytest
from msgspec.structs import replace

from dibs import Dibs, JobExists
from dibs.brokers.flows.table import FlowTable
from dibs.brokers.postgres import database, shared_session
from dibs.brokers.postgres.consumer import lease
from dibs.brokers.postgres.consumer.fast_path import PipeliningConsumer
from dibs.brokers.postgres.consumer.worker_session import PostgresWorkerSession
from dibs.brokers.sql.split_batch import split
from dibs.model.flows import Stencil, with_membership
from dibs.outcome import Dead, Done
from tests.brokers.postgres.clerks import HOUR, ids, messages, new_clerk_fixture, race  # noqa: F401
from tests.brokers.postgres.consumers import let_judge_fixture, long_lease_fixture  # noqa: F401
from tests.conformance.flowing import Mill
from tests.support.drivers import DRIVERS, connect
from tests.support.waiting import receive

COUNTS = "SELECT " + ", ".join(f"(SELECT count(*) FROM dibs.dibs_{name})" for name in ("flows", "members", "inputs"))
ONE = Done(b"1")


@pytest.fixture
def mill(postgres_world):
    with closing(Dibs(postgres_world.url)) as app:
        yield Mill(app)


def adding(mill, *values, **options):
    """Return the last call of a flow whose first member has these options."""
    first, *others = values
    parts = [mill.number.using(**options).prepare(first), *map(mill.number.prepare, others)]
    return mill.total.prepare([part.output for part in parts])


def batch(size):
    """Return the messages of members, and of a job that takes their results."""
    members, (last,), stencil = messages(size), messages(), Stencil()
    texts = ",".join(f'"{stencil.placeholder(each.id, must_succeed=True, is_private=False)}"' for each in members)
    last = replace(last, body=stencil.write(f'{{"args":[{texts}]}}'.encode()))
    return [with_membership(each, last.id, 1) for each in (*members, last)]


def state(clerk, message):
    return FlowTable(clerk.connection).steps([message.id])[message.id].state


def test_a_flow_exists_only_if_the_transaction_commits_with_every_driver(postgres_world, mill):
    for number, driver in enumerate(DRIVERS, 1):
        with connect(driver, postgres_world.url) as own:
            own.enqueue(mill.app, adding(mill, 100, 200))
            own.rollback()
            (job,) = own.enqueue(mill.app, adding(mill, number, 10, key="unique", delay=0))
            assert mill.app.drain() == []
            own.commit()

        assert mill.result(job) == number + 10, driver
        assert postgres_world.sql(COUNTS) == [(number, 3 * number, 2 * number)]


@pytest.mark.parametrize("isolation", ["READ COMMITTED", "SERIALIZABLE"])
def test_a_taken_id_leaves_nothing_of_a_flow_and_the_transaction_continues(postgres_world, mill, isolation):
    mill.number.using(id="plain").enqueue(0)
    with psycopg.connect(postgres_world.url) as own:
        own.execute(f"SET TRANSACTION ISOLATION LEVEL {isolation}")
        own.execute("SELECT 1")
        mill.app.enqueue_many([adding(mill, 1, id="member")])

        for taken in ("plain", "member"):
            with pytest.raises(JobExists) as refusal:
                mill.app.enqueue_in(own, [adding(mill, 2, 3, id=taken)])
            assert list(refusal.value.ids) == [taken]
        (job,) = mill.app.enqueue_in(own, [adding(mill, 4, 5)])

    assert postgres_world.sql(COUNTS) == [(2, 5, 3)]
    assert mill.result(job) == 9


def test_a_flow_is_sent_in_one_round_trip_and_gets_the_rows_of_a_transaction(postgres_world, new_clerk, monkeypatch):
    monkeypatch.setattr(shared_session, "_TRUST", HOUR)
    clerk, flow = new_clerk(), batch(3)
    tables = [
        "SELECT to_jsonb(s) - 'changed' FROM dibs.dibs_members AS s ORDER BY job",
        "SELECT to_jsonb(f) - 'changed' FROM dibs.dibs_flows AS f",
        "SELECT * FROM dibs.dibs_inputs ORDER BY place",
        "SELECT id, state, due, keep, headers, body FROM dibs.dibs_jobs ORDER BY seq",
    ]
    clerk.send(flow)
    wanted = [postgres_world.sql(query) for query in tables]
    postgres_world.sql(
        "TRUNCATE dibs.dibs_members, dibs.dibs_flows, dibs.dibs_inputs, dibs.dibs_calls, dibs.dibs_states"
    )
    with clerk.broker._engine.session() as session:
        before = session.connection.round_trips

    clerk.broker.send(flow)

    assert session.connection.round_trips == before + 1
    assert [postgres_world.sql(query) for query in tables] == wanted


def test_concurrent_ends_of_the_last_two_inputs_release_the_job_once(postgres_world, new_clerk):
    one, other = new_clerk(), new_clerk()
    one.send(flow := batch(2))
    mine, theirs = one.claim(), other.claim()

    race(postgres_world, one, lambda clerk: clerk.settle(mine, ONE), lambda: other.settle(theirs, Done(b"2")))

    (released,) = one.claim(5)
    assert (released.message.id, released.message.body) == (flow[-1].id, b'{"args":[1,2],"kwargs":{}}')


def test_a_cancel_that_meets_the_last_end_cancels_the_released_job(postgres_world, new_clerk):
    worker, operator = new_clerk(), new_clerk()
    worker.send(flow := batch(1))
    held = worker.claim()

    race(postgres_world, worker, lambda clerk: clerk.settle(held, ONE), lambda: operator.cancel(flow[-1].id))

    assert ([state(worker, each) for each in flow], worker.claim()) == (["done", "cancelled"], [])


def test_an_end_that_meets_a_cancel_releases_nothing(postgres_world, new_clerk):
    worker, operator = new_clerk(), new_clerk()
    worker.send(flow := batch(1))
    held = worker.claim()

    race(postgres_world, operator, lambda clerk: clerk.cancel(flow[-1].id), lambda: worker.settle(held, ONE))

    assert ([state(worker, each) for each in flow], worker.claim()) == (["done", "cancelled"], [])


def test_a_replay_that_meets_the_last_end_makes_the_job_wait_again(postgres_world, new_clerk):
    worker, operator = new_clerk(), new_clerk()
    worker.broker.send(flow := batch(2))
    first, second = worker.claim(2)
    worker.settle([first], Dead("failed", "e"))

    race(postgres_world, worker, lambda clerk: clerk.settle([second], ONE), lambda: operator.broker.replay("q"))

    assert state(worker, flow[-1]) == "pending"
    worker.settle(worker.claim(), ONE)
    assert ids(worker.claim()) == [flow[-1].id]


def test_an_open_transaction_with_a_flow_blocks_no_other_flow_and_no_cancel(postgres_world, mill):
    job = mill.app.enqueue_many([adding(mill, 1, 2)])[0]
    doomed = mill.total.using(delay=3600).enqueue([mill.number.using(delay=3600).prepare(1).output])

    with psycopg.connect(postgres_world.url) as own:
        mill.app.enqueue_in(own, [adding(mill, 3, 4)])

        doomed.cancel()
        assert (mill.result(job), doomed.status()) == (3, "cancelled")


def test_a_worker_whose_transaction_on_a_flow_outlasts_its_lease_may_complete_it(
    postgres_world, long_lease, let_judge, monkeypatch
):
    monkeypatch.setattr(database, "_FROZEN", HOUR)
    broker = postgres_world.open()
    broker.send(flow := batch(1))
    session = PostgresWorkerSession(broker._engine._database, ["q"], None)
    with closing(session.connection):
        slow = PipeliningConsumer(session, ["q"], prefix="")
        outcomes = [(each, ONE) for each in slow.receive(1)]
        judge = postgres_world.open().consume(["q"], limit=1)
        judge.run_in_background()

        with slow._settling(split(outcomes)) as changing:
            changing.settle(outcomes, "h:1")
            postgres_world.sql("UPDATE dibs.dibs_sessions SET lease = '1 ms' WHERE worker = 1")
            let_judge(postgres_world)
            session.lease.end = 0
            [(began,)] = postgres_world.sql("SELECT clock_timestamp()")
            postgres_world.sql("UPDATE dibs.dibs_sessions SET lease = '1 hour' WHERE worker = 1")

        assert ids(receive(judge, 1)) == [flow[-1].id]
        assert postgres_world.sql("SELECT beat > %s FROM dibs.dibs_sessions WHERE worker = 1", [began]) == [(True,)]


@pytest.mark.parametrize(
    ("is_late", "level"),
    [(False, "on"), (True, "on"), (False, "local")],
    ids=["in time", "with a heartbeat", "without the standby"],
)
def test_an_outcome_waits_for_the_disk_only_if_it_creates_jobs(postgres_world, request, monkeypatch, is_late, level):
    postgres_world.sql(f"ALTER DATABASE {postgres_world.database} SET synchronous_commit = '{level}'")
    mill = request.getfixturevalue("mill")
    if is_late:
        monkeypatch.setattr(lease.Lease, "renew_if_late", lambda self: self.renew(time.monotonic()))
    mill.broken.add(0)
    mill.tree.enqueue(0), mill.number.enqueue(0), mill.flaky.enqueue(1)
    postgres_world.sql("""
        CREATE TABLE commits (task text, setting text);
        CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS $$ BEGIN
            INSERT INTO public.commits VALUES (NEW.task, current_setting('synchronous_commit')); RETURN NULL;
        END $$;
        CREATE CONSTRAINT TRIGGER at_commit AFTER INSERT ON dibs.dibs_calls INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION note()
    """)

    mill.app.drain()

    # A pending job gets a new row when it is released, and so does a retry.
    settings = set(postgres_world.sql("SELECT * FROM commits WHERE task NOT IN ('tree', 'total')"))
    assert settings == {("number", level), ("alert", level), ("flaky", "off")}


def test_another_clock_of_the_server_does_not_release_a_pending_job(new_clerk):
    clerk = new_clerk()
    clerk.clock.skew = -3_600_000
    clerk.broker.send(flow := batch(1))

    held = clerk.claim(5)
    clerk.settle(held, ONE)

    assert (ids(held), ids(clerk.claim(5))) == ([flow[0].id], [flow[1].id])


def test_a_step_reads_no_other_jobs_and_takes_few_round_trips(postgres_world, new_clerk):
    clerk = new_clerk()
    postgres_world.sql("VACUUM ANALYZE dibs.dibs_calls, dibs.dibs_states, dibs.dibs_tags, dibs.dibs_bodies")
    clerk.send(batch(1) + [replace(each, queue="other") for each in batch(1500)])
    held, before = clerk.claim(), clerk.connection.round_trips

    work = clerk.work(lambda: clerk.settle(held, ONE))

    assert work < 300
    assert clerk.connection.round_trips - before - 2 <= 7
    assert len(clerk.claim()) == 1
