"""What is special about moves on PostgreSQL. `tests/crash/test_moving.py` holds the contract."""

import threading
from contextlib import ExitStack, closing

import pytest

from dibs.brokers.postgres import engine
from dibs.brokers.postgres.clock import ServerClock
from dibs.brokers.sql.admin import moving
from dibs.errors import HandoverUncertain, UsageError
from dibs.model.message import now_ms
from dibs.outcome import Done
from tests.crash.moving import Route
from tests.support.proxy import Proxy
from tests.support.waiting import job, receive, until


@pytest.fixture
def route(postgres_server, tmp_path):
    with closing(Route("postgres-postgres", None, tmp_path, postgres_server)) as made:
        yield made


def take(broker):
    """Finish all ready jobs, and return their ids in the order of their claim."""
    if not (count := sum(info.ready for info in broker.queues())):
        return []
    with closing(broker.consume(["mail"], limit=count)) as consumer:
        deliveries = receive(consumer, count)
        consumer.settle([(each, Done()) for each in deliveries])
    return [each.message.id for each in deliveries]


def test_a_batch_keeps_its_order_and_takes_few_round_trips(route):
    messages = [job("mail", task="t", priority=number % 3) for number in range(1200)]
    route.origin.send(messages)
    route.target.queues()

    with closing(Proxy(route.databases[0].node.port)) as proxy:
        origin, target = (route.open(each.url_for(port=proxy.port)) for each in route.databases)
        route.mover(origin, target).run(["mail"])
        origin.close()
        target.close()

    assert proxy.round_trips < 150
    assert take(route.target) == [each.id for each in sorted(messages, key=lambda each: -each.priority)]


def test_only_the_jobs_that_the_target_refuses_stay(route, monkeypatch):
    monkeypatch.setattr(engine, "BODY_BYTES", 100)
    same, *others = [job("mail", task="t", enqueued=1000) for _ in range(20)]
    taken, large = job("mail", task="t", id="daily"), job("mail", b"x" * 101, task="t")
    route.target.send([job("mail", task="other", id="daily"), same])
    route.origin.send([*others[:5], taken, same, large, *others[5:]])

    mover = route.mover()
    mover.run(["mail"])

    assert "in use by another job" in mover.tally.refused[taken.id].why
    assert "larger than the 100 bytes" in mover.tally.refused[large.id].why
    assert take(route.origin) == [taken.id, large.id]
    assert take(route.target) == [taken.id, same.id, *(each.id for each in others)]


def test_a_batch_that_a_worker_claims_first_does_not_end_the_move(route, monkeypatch):
    first, second = job("mail", task="t"), job("mail", task="t")
    route.origin.send([first, second])
    monkeypatch.setattr(moving, "BATCH", 1)
    fitting, held = moving._fitting, []

    with closing(route.open(route.origin_url).consume(["mail"], limit=1)) as consumer:

        def claim_first(found):
            held.extend([] if held else receive(consumer, 1))
            return fitting(found)

        monkeypatch.setattr(moving, "_fitting", claim_first)
        with closing(route.origin.source()) as source:
            moved = [piece.id for batch in source.take(["mail"], "ready") for piece in batch]

    assert ([each.message.id for each in held], moved) == ([first.id], [second.id])


def test_the_jobs_of_a_dead_worker_are_moved_although_no_worker_is_left(route):
    route.app(route.origin_url).get_task("tests.crash.tasks.work").using(id="held").enqueue("held", 3600)
    worker = route.worker(route.origin_url, "-p", "1")
    until(lambda: route.events("start"))
    worker.kill()

    route.mover().run([], waits=True)

    assert route.target.ledger.job("held").status == "ready"


def test_a_commit_without_an_answer_is_resolved_by_the_next_move(route, monkeypatch):
    message = job("mail", task="t")
    route.origin.send([message])
    database, insert = route.databases[1], moving._try_insert

    with closing(Proxy(database.node.port)) as proxy, ExitStack() as silence:

        def cut_after_the_commit():
            until(lambda: database.sql("SELECT 1 FROM dibs.dibs_moved"))
            proxy.cut()

        def insert_and_go_deaf(*arguments):
            insert(*arguments)
            silence.enter_context(proxy.silence("to the client"))
            cutter.start()

        cutter = threading.Thread(target=cut_after_the_commit)
        with monkeypatch.context() as patched, pytest.raises(HandoverUncertain):
            patched.setattr(moving, "_try_insert", insert_and_go_deaf)
            route.mover(target=route.open(database.url_for(port=proxy.port))).run(["mail"])
        cutter.join()
    second = route.mover()
    second.run(["mail"])

    assert (second.tally.arrived.total(), route.doubts) == (1, [])
    assert (take(route.origin), take(route.target)) == ([], [message.id])


def test_marked_jobs_keep_their_times_although_the_clocks_differ(route, monkeypatch):
    monkeypatch.setattr(ServerClock, "observe", lambda clock, *_, **__: setattr(clock, "skew", 3_600_000))
    arrived, left = [job("mail", task="t", delay=60, enqueued=now_ms()) for _ in range(2)]
    route.origin.send([arrived, left])
    route.target.send([arrived])
    with closing(route.origin.source()) as crashed:
        for batch in crashed.take(["mail"], "delayed"):
            crashed.leave_in_doubt(batch)
    due = route.origin.ledger.job(left.id).due

    mover = route.mover()
    mover.run(["mail"])

    assert (mover.tally.total, mover.tally.refused) == (2, {})
    assert route.target.ledger.job(left.id).due == due


def test_a_schema_is_not_moved_to_itself_but_to_another_schema(route):
    message = job("mail", task="t")
    route.origin.send([message])
    other = route.open(f"{route.origin_url}?schema=other")

    with pytest.raises(UsageError, match="nothing to move"):
        route.mover(target=route.open(f"{route.origin_url}?schema=dibs&application_name=x")).run(["mail"])
    route.mover(target=other).run(["mail"])

    assert take(other) == [message.id]


def test_a_running_move_does_not_block_vacuum(route):
    route.origin.queues()
    snapshots = """
        SELECT pid FROM pg_stat_activity
        WHERE datname = current_database() AND usename = 'app' AND coalesce(backend_xmin, backend_xid) IS NOT NULL"""

    with closing(route.origin.source()) as source:
        source.begin()

        assert route.databases[0].sql(snapshots) == []


def test_a_move_works_through_a_pooler(route, pgbouncer):
    message = job("mail", task="t")
    route.origin.send([message])

    route.mover(*(route.open(each.url_for(port=pgbouncer.port)) for each in route.databases)).run(["mail"])

    assert (take(route.origin), take(route.target)) == ([], [message.id])
