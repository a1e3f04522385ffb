"""`enqueue_in` and `aenqueue_in` on a PostgreSQL connection inside a sandbox."""

from tests.support.drivers import DRIVERS, connect


def test_jobs_appear_after_the_commit_and_nothing_is_stored(sandbox, app, double, postgres_world):
    for driver in DRIVERS:
        before = len(sandbox.enqueued())
        with connect(driver, postgres_world.url) as own:
            own.enqueue(app, double.prepare(1))
            own.rollback()
            (job,) = own.enqueue(app, double.prepare(2))
            own.execute("SAVEPOINT part")
            own.enqueue(app, double.prepare(3))
            own.execute("ROLLBACK TO part")
            assert sandbox.enqueued()[before:] == []
            own.commit()

        assert [each.id for each in sandbox.enqueued()[before:]] == [job.id]
    assert postgres_world.sql("SELECT to_regnamespace('dibs')") == [(None,)]
