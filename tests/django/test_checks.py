"""The checks of schedules and annotations."""

import re

SCHEDULED = """
    from dibs import Every
    from dibs.django import app

    @app.task(schedule=Every(days=1))
    def clean(): ...
"""


def test_schedules_that_a_worker_does_not_import_are_refused(project):
    for name in ("jobs", "views", "parts/nightly", "test_jobs"):
        project.append(f"shop/{name}.py", SCHEDULED)
    project.append("mysite/reports.py", SCHEDULED.replace("(schedule=Every(days=1))", ""))
    project.append("mysite/reports.py", "app.schedules.declare('reporting', Every(days=1), clean.prepare())")
    project.append("mysite/urls.py", "import shop.views")
    project.shell("from shop.jobs import clean\nclean.enqueue()")

    for words in (["check"], ["dibs", "worker", "-p", "1", "--burst"]):
        advice = re.findall(r"add this line to one: (.*)", project.manage(*words, code=1))
        assert sorted(advice) == ["import mysite.reports", "import shop.jobs", "import shop.parts.nightly"]
    log = project.manage("dibs", "worker", "-p", "1", "--burst", "--skip-checks")
    assert re.findall(r"schedule does not tick.* task=(\S+)", log) == ["shop.jobs.clean"]

    project.append("shop/tasks.py", "\n".join(advice))
    assert "reporting" in project.manage("dibs", "schedules")
    project.manage("check")


def test_an_annotation_without_a_json_form_gets_a_warning(project):
    project.append("shop/tasks.py", "class Feed: ...\n@app.task\ndef refill(feed_key: Feed): ...")

    checked = project.manage("check")

    assert re.findall(r"\(dibs.W012\) .* '(\w+)' of task (\S+)", checked) == [("feed_key", "shop.tasks.refill")]
