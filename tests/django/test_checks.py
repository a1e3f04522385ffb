"""The checks of schedules and annotations."""

import re

SCHEDULED = """
    from dibs import Every
    from dibs.django import app

    @app.task(schedule=Every(days=1))
    def clean(): ...
"""


def test_schedules_that_a_worker_does_not_import_get_a_warning(project):
    for name in ("jobs", "views", "parts/nightly", "test_jobs"):
        project.append(f"shop/{name}.py", SCHEDULED)
    project.append("mysite/reports.py", "from dibs.django import app\napp.schedules.declare('a', RULE, CALL)")
    project.append("mysite/urls.py", "import shop.views")
    project.shell("from shop.jobs import clean\nclean.enqueue()")

    checked, log = project.manage("check"), project.manage("dibs", "worker", "-p", "1", "--burst")

    for output in (checked, log):
        found = re.findall(r"\(dibs.W006\) (\S+)", output)
        assert sorted(found) == ["mysite.reports", "shop.jobs", "shop.parts.nightly"]
    assert re.findall(r"schedule does not tick.* task=(\S+)", log) == ["shop.jobs.clean"]


def test_an_annotation_without_a_json_form_gets_a_warning(project):
    project.append("shop/tasks.py", "class Feed: ...\n@app.task\ndef refill(feed_key: Feed): ...")

    checked = project.manage("check")

    assert re.findall(r"\(dibs.W012\) .* '(\w+)' of task (\S+)", checked) == [("feed_key", "shop.tasks.refill")]
