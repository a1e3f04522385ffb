"""A transaction that a job leaves open does not reach the next job."""

import pytest

from tests.django.conftest import use_postgres


@pytest.mark.parametrize("database", ["sqlite", "postgres"])
def test_the_job_after_a_raw_begin_commits_its_writes(project, database, request):
    if database == "postgres":
        world = request.getfixturevalue("postgres_world")
        use_postgres(project, world, world.node.port)
    project.configure("database['CONN_MAX_AGE'] = 600")
    project.append(
        "shop/tasks.py",
        """
        @app.task
        def begin() -> None:
            transaction.get_connection().cursor().execute("BEGIN")

        @app.task
        def write() -> None:
            Order.objects.create()
        """,
    )
    project.manage("migrate", "--run-syncdb")
    project.shell("begin.enqueue(); write.enqueue()")

    log = project.manage("dibs", "worker", "-p", "1", "-c", "1", "--burst")

    assert project.shell("print(Order.objects.count())") == "1"
    assert log.count("A job left a transaction open") == 1
