"""What a job, a new worker and a command cost PostgreSQL does not grow with the workers."""

from contextlib import ExitStack, closing

import pytest

from dibs import Dibs
from dibs.brokers.postgres.consumer.worker_session import PostgresWorkerSession
from dibs.brokers.postgres.libpq.connection import PostgresConnection
from dibs.brokers.sql.reconciling import passes
from dibs.brokers.sql.reconciling.reconciler import SqlReconciler
from dibs.brokers.sql.schedules import scheduler
from dibs.schedules.registrations import Registration
from tests.brokers.postgres.conftest import heard_before_a_last_word
from tests.brokers.postgres.consumers import long_lease_fixture, no_upkeep_fixture  # noqa: F401
from tests.conformance.asking import snapshot
from tests.conformance.deploying import ONE, Deployments
from tests.conformance.gated import work
from tests.support.waiting import receive, until

pytestmark = pytest.mark.usefixtures("no_upkeep")


def registration(started, **options):
    with closing(Dibs("memory://")) as code:
        code.task(name="sync", **options)(work)
        return Registration(started=started, queues=("default",), catalog=code.schedules._pack_catalog())


@pytest.fixture
def connect(postgres_world):
    """Return a function that adds a worker without a thread."""
    database = postgres_world.open()._engine._database
    with ExitStack() as stack:
        yield lambda: stack.enter_context(closing(PostgresWorkerSession(database, ["default"], None)))


@pytest.fixture
def shop(postgres_world):
    with closing(Dibs(postgres_world.url)) as app, closing(Deployments(app)) as shop:
        shop.stop(shop.consumer)
        yield shop


def spy(monkeypatch, owner, name):
    """Return the list of a function's results from now on."""
    function, results = getattr(owner, name), []

    def record(*given):
        results.append(result := function(*given))
        return result

    monkeypatch.setattr(owner, name, record)
    return results


def test_workers_follow_a_new_one_without_the_lock_and_without_reading_all_catalogs(connect, monkeypatch):
    fleet = [SqlReconciler(connect(), registration(number), prefix="") for number in range(8)]
    for each in fleet:
        each.check_standing()
    SqlReconciler(connect(), registration(8), prefix="")
    loaded, locks = spy(monkeypatch, PostgresConnection, "load"), spy(monkeypatch, passes, "lock")

    for each in fleet:
        each.check_standing()

    assert {each.fewest_workers for each in fleet} == {9}
    assert str(loaded).count('"catalog"') == 2 * len(fleet)  # a join also touches the oldest row
    assert not locks


def test_a_catalog_that_was_replaced_is_read_again(connect):
    first, last = (SqlReconciler(connect(), registration(number), prefix="") for number in range(2))
    first.check_standing()

    last.update(registration(1, unique="key"))
    first.check_standing()

    assert list(first.standing.overruled) == [("sync", "default")]


def test_schedulers_read_only_the_registration_of_a_new_worker(connect, postgres_world, monkeypatch):
    monkeypatch.setattr(scheduler, "_READERS", 100)
    *fleet, new = [scheduler.SqlScheduler(connect(), registration(number), prefix="") for number in range(8)]
    postgres_world.sql(
        "INSERT INTO dibs.dibs_schedules (namespace, schedule, declared, record) VALUES ('', 's', 0, '')"
    )
    for each in [*fleet, *fleet, new]:
        each.poll()
    loaded = spy(monkeypatch, PostgresConnection, "load")

    for each in fleet:
        each.poll()

    assert str(loaded).count('"catalog"') == len(fleet)


def test_the_status_takes_as_many_round_trips_with_8_workers_as_with_1(connect, postgres_world, monkeypatch):
    monkeypatch.setattr("dibs.brokers.postgres.shared_session._TRUST", 3600)
    broker, trips, costs = postgres_world.open(), spy(monkeypatch, PostgresConnection, "_send"), []

    for size in range(1, 9):
        connect().publish_status(snapshot(f"host:{size}"))
        trips.clear()
        assert len(broker.ledger.workers()) == broker.queues()[0].consumers == size
        costs.append(len(trips))

    assert min(costs[-3:]) <= min(costs[:3]), costs


@pytest.mark.parametrize(("size", "room", "wakeups"), [(4, 1, 1), (5, 1, 0), (5, 0, 1)])
def test_a_freed_key_wakes_a_fleet_only_if_its_worker_has_no_room(shop, postgres_world, size, room, wakeups):
    for _ in range(size):
        consumer = shop.deploy(limit=ONE).consumer
    task = shop.produce(limit=ONE)
    first, second = task.enqueue(1), task.enqueue(2)
    shop.start(first)
    assert shop.starts_nothing()
    consumer.run_in_background()
    assert not consumer.receive(room)

    with closing(postgres_world.connect()) as listener:
        listener.execute("LISTEN dibs")
        shop.end(first)
        got = consumer.receive(room)
        until(lambda: first.status() == "done")

        assert heard_before_a_last_word(postgres_world, listener) == ["qdefault"] * wakeups
    assert (got or receive(consumer, 1))[0].message.id == second.id


def test_a_poll_behind_a_full_limit_takes_three_statements_in_one_round_trip(shop):
    connection, costs = (consumer := shop.consume(one=1))._thread._session.connection, []
    task = shop.produce(limit=ONE)
    shop.start(shop.app.enqueue_many(task.prepare(key) for key in range(9))[0], on=consumer)

    for _ in range(9):
        statements, trips = connection.statements, connection.round_trips
        assert not consumer.receive(1)
        costs.append((connection.statements - statements, connection.round_trips - trips))

    assert sorted(costs)[4] == (3, 1), costs
