"""A Django project with a real worker on each broker."""

from tests.django.conftest import Project

REPORT = """
from asgiref.sync import sync_to_async
from dibs import Stream

progress = Stream[str]("progress")

@app.task
async def report():
    await sync_to_async(progress.write)("0 orders")
"""


def test_the_worker_of_manage_py_runs_a_committed_job(shared_world, tmp_path):
    options = {"on_commit": True, "url": shared_world.url, "namespace": getattr(shared_world, "namespace", "")}
    with Project(tmp_path) as project:
        project.configure(f"backend['OPTIONS'] = {options}")
        project.append("shop/tasks.py", REPORT)
        project.worker()

        result = project.shell("""
            from django.db import transaction
            from shop.tasks import double
            from shop.tasks import progress, report
            with transaction.atomic():
                job, writer = double.enqueue(21), report.enqueue()
            print(job.result(60), *(item for chunk in writer.stream(progress) for item in chunk.items))
        """)

    assert result == "42 0 orders"
