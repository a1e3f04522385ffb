"""A batch of a pass costs the same however many jobs wait, and it needs no session of the server."""

from contextlib import closing, nullcontext

import pytest

from dibs import Dibs, Limit
from dibs.brokers.postgres.consumer.worker_session import PostgresWorkerSession
from dibs.brokers.reconciling import BATCH_JOBS
from dibs.brokers.sql.consumer.consumer import SqlConsumer
from tests.conformance.deploying import Deployments, Worker, ids
from tests.support.sql_tables import ROWS_READ

BOOKS = Limit("books", ordered=True).by("note")
each_change = pytest.mark.parametrize("options", [{"limit": BOOKS}, {"unique": "key", "fair": "note"}])


def enqueue(shop, first, batches):
    task = shop.produce(limit=Limit("old", ordered=True))
    numbers = range(first * BATCH_JOBS, (first + batches) * BATCH_JOBS)
    shop.app.enqueue_many(task.prepare(number // 2, number % 7) for number in numbers)


def compare_batches(shop, options, consumer, work_of):
    """Return the work of a batch late in a long pass, relative to that of the first batch of a short one."""

    def step():
        worker.store(batch := worker.reconciler.take())
        assert len(batch) == BATCH_JOBS

    enqueue(shop, 0, 2)
    worker = Worker(consumer, 1, "sync", {**options, "tags": "key"})
    first = work_of(step)
    enqueue(shop, 2, 14)
    worker = Worker(consumer, 2, "sync", {**options, "tags": "note"})
    return [work_of(step) for _ in range(8)][-1] / first


@each_change
def test_a_batch_on_sqlite_does_not_grow_with_the_backlog(options):
    def instructions(action):
        steps = []
        shop.consumer._connection.set_progress_handler(lambda: steps.append(1), 100)
        action()
        return len(steps)

    with closing(Dibs("memory://")) as app, closing(Deployments(app)) as shop:
        assert compare_batches(shop, options, shop.consumer, instructions) < 1.15


@each_change
def test_a_batch_on_postgres_does_not_grow_with_the_backlog(options, postgres_world, monkeypatch):
    with closing(Dibs(postgres_world.url)) as app, closing(Deployments(app)) as shop:
        database = shop.consumer._database
        shop.stop(shop.consumer)
        session = PostgresWorkerSession(database, ["default"], None)
        connection = session.connection

        def rows_read(action):
            with connection.transaction(), monkeypatch.context() as patch:  # the counters are those of a transaction
                patch.setattr(session, "write", lambda **_: nullcontext())
                (before,) = connection.execute_verbatim(ROWS_READ).fetchone()
                action()
                return connection.execute_verbatim(ROWS_READ).fetchone()[0] - before

        with closing(SqlConsumer(session, ["default"], prefix="")) as consumer:
            assert compare_batches(shop, options, consumer, rows_read) < 1.15


def test_a_pass_works_through_a_pooler(postgres_world, pgbouncer):
    with closing(Dibs(postgres_world.url_for(port=pgbouncer.port))) as app, closing(Deployments(app)) as shop:
        jobs = [shop.produce().enqueue(key, 7) for key in range(3)]

        shop.deploy(limit=BOOKS, tags="key").catch_up()

        assert shop.run(3) == ids(jobs)
