"""A family of queues in `QUEUES`."""

import pytest
from billing import tasks
from django.tasks.exceptions import InvalidTask


def test_queue_name_accepts_only_valid_members_of_a_family(configure):
    app = configure(queues=["default", "export-*"])

    result = tasks.echo.using(queue_name="export-7").enqueue(1)
    app.drain()

    result.refresh()
    assert (result.status, result.task.queue_name) == ("SUCCESSFUL", "export-7")
    assert "export-7" not in app.queue_names
    for name in ("import-7", "export-", "export-*", "export-#"):
        with pytest.raises(InvalidTask):
            tasks.echo.using(queue_name=name)


def test_a_strict_worker_consumes_a_member(configure, project):
    project.configure("backend['QUEUES'] = ['default', 'export-*']")
    configure(queues=["default", "export-*"], url=f"sqlite:///{project.directory}/dibs.db")
    results = [tasks.echo.using(queue_name=name).enqueue(1) for name in ("export-7", "export-8")]

    project.manage("dibs", "worker", "-q", "export-7", "-q", "default", "--queue-order", "strict", "--burst", "-p1")

    assert [each.refresh() or each.status for each in results] == ["SUCCESSFUL", "READY"]
