"""A worker's connections, as a real PostgreSQL sees them."""

from contextlib import closing

import pytest
from shop import tasks

from dibs import Dibs, JobFailed
from tests.django.conftest import use_postgres
from tests.support.sql_calls import enqueue
from tests.support.waiting import TIMEOUT, until

PID = "SELECT pg_backend_pid()"


@pytest.fixture
def server(postgres_world):
    """A connection to the project's database."""
    with postgres_world.connect() as connection:
        connection.execute("CREATE TABLE shop_order (id serial)")
        yield connection


@pytest.fixture
def run(server, project):
    """Point the project at the server, and return a function that has its worker run calls."""
    info = server.info
    database = {"ENGINE": "django.db.backends.postgresql", "HOST": info.host, "PORT": info.port, "USER": info.user}
    project.configure(f"database.update({database}, NAME={info.dbname!r})\nDEBUG = True")
    with closing(Dibs(f"sqlite:///{project.directory}/dibs.db")) as app:
        app.queue("default")
        yield lambda *calls: [job.result(TIMEOUT) for job in app.enqueue_many(calls)]


def others(server):
    query = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()"
    query += " AND datname = current_database()"
    return [pid for (pid,) in server.execute(query)]


def test_no_connection_outlives_its_job(server, project, run):
    project.worker("-c", "3")

    assert run(*(task.prepare() for task in [tasks.count, tasks.acount] * 10)) == [0] * 20
    until(lambda: not others(server))


def test_a_persistent_connection_is_reused_checked_and_repaired(server, project, run):
    project.configure("database.update(CONN_MAX_AGE=None, CONN_HEALTH_CHECKS=True)")
    project.worker()

    first, second, *_ = run(tasks.query.prepare(PID), tasks.query.prepare(PID), tasks.acount.prepare())
    assert first == second == (first[0], 1)  # the log of queries does not grow
    until(lambda: others(server) == [first[0]])
    server.execute("SELECT pg_terminate_backend(%s)", [first[0]])
    until(lambda: not others(server))

    assert run(tasks.count.prepare()) == [0]
    with pytest.raises(JobFailed):
        run(tasks.leave_transaction_open.prepare())
    assert run(tasks.count.prepare()) == [0]


def test_a_broken_or_interrupted_query_fails_only_its_own_job(server, project, run):
    project.configure(
        "database.update(CONN_MAX_AGE=None, OPTIONS={'options': '-c client_connection_check_interval=50'})"
    )
    project.worker()
    broken = tasks.query.prepare("SELECT pg_terminate_backend(pg_backend_pid())")

    for call in (broken, tasks.query.using(timeout=0.3).prepare("SELECT pg_sleep(600)")):
        with pytest.raises(JobFailed):
            run(call)
        assert run(tasks.count.prepare()) == [0]


def test_a_test_case_keeps_its_connection(project, run):
    assert "Ran 3 tests" in project.manage("test", "shop")


def test_calls_from_sql_run_a_django_task_with_its_options(project, postgres_world):
    use_postgres(project, postgres_world, postgres_world.node.port)
    project.append(
        "shop/tasks.py",
        """
        from django.tasks import task
        from dibs.django import task_options

        @task(priority=100, takes_context=True)
        @task_options(unique="page")
        def index(context, page: int):
            return [page, context.attempt]
        """,
    )
    project.shell("app.drain()")
    with postgres_world.connect() as connection:
        ids = [enqueue(connection, "shop.tasks.index", {"page": 7}) for _ in range(2)]

    shown = project.shell(f"print(len(app.drain()), [index.get_result(id).return_value for id in {ids}])")

    assert shown == "1 [[7, 1], [7, 1]]"
    assert postgres_world.sql("SELECT priority FROM dibs.dibs_jobs") == [(9,)]
