"""A Django project with a real worker on each broker."""

from tests.django.conftest import Project


def test_the_worker_of_manage_py_runs_a_committed_job(shared_world, tmp_path):
    options = {"on_commit": True, "url": shared_world.url, "namespace": getattr(shared_world, "namespace", "")}
    with Project(tmp_path) as project:
        project.configure(f"backend['OPTIONS'] = {options}")
        project.worker()

        result = project.shell("""
            from django.db import transaction
            from shop.tasks import double
            with transaction.atomic():
                job = double.enqueue(21)
            print(job.result(60))
        """)

    assert result == "42"
