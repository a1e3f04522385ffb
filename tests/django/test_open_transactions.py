"""A transaction that a job leaves open fails that job, and does not reach the next one."""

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
        from asgiref.sync import sync_to_async

        @app.task
        def begin() -> None:
            transaction.get_connection().cursor().execute("BEGIN")

        @app.task
        async def abegin() -> None:
            await sync_to_async(begin)()

        @app.task
        def write() -> None:
            with transaction.atomic():
                Order.objects.create()
        """,
    )
    project.manage("migrate", "--run-syncdb")
    project.shell("abegin.enqueue(); begin.enqueue(); write.enqueue()")

    project.manage("dibs", "worker", "-p", "1", "-c", "1", "--burst")

    found = project.shell("""
        dead = app.jobs(status="dead").jobs
        print(Order.objects.count(), ["left a transaction open" in app.job(job.id).info().error for job in dead])
    """)
    assert found == "1 [True, True]"
