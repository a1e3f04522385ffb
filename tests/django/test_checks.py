"""The warnings about databases and schedules."""

import re

import pytest

SCHEDULED = """
    from dibs import Every
    from dibs.django import app

    @app.task(schedule=Every(days=1))
    def clean(): ...
"""


def test_a_database_that_no_backend_follows_gets_a_warning(project):
    project.configure("""
        DATABASES |= {"orders": database, "audit": database, "replica": database | {"TEST": {"MIRROR": "default"}}}
        TASKS["audit"] = backend | {"OPTIONS": {"on_commit": "audit"}}
        TASKS["plain"] = dict(backend)
        backend["OPTIONS"] = {"on_commit": True}
    """)

    found = re.findall(r"\(dibs.W005\) TASKS\['(\w+)'\].* transaction of (.*?),", project.manage("check"))

    assert sorted(found) == [("audit", "'orders'"), ("default", "'orders'")]


def test_a_followed_database_without_autocommit_gets_a_warning(project):
    project.configure("""
        DATABASES["manual"] = database | {"AUTOCOMMIT": False}
        TASKS["manual"] = backend | {"OPTIONS": {"on_commit": "manual"}}
        backend["OPTIONS"] = {"on_commit": True}
    """)

    assert re.findall(r"\(dibs.W009\) TASKS\['(\w+)'\]", project.manage("check")) == ["manual"]


@pytest.mark.parametrize(("zone", "lines"), [("Europe/London", ["4", "5"]), ("Etc/UTC", [])])
def test_a_cron_without_a_zone_gets_a_warning_under_another_time_zone(project, zone, lines):
    project.configure(f"TIME_ZONE = {zone!r}")
    project.append(
        "shop/rules.py",
        """
        import dibs
        from dibs import Cron as Rule
        Rule("25 8 * * *")
        dibs.Cron("@daily")
        Rule("25 8 * * *", zone="UTC")
        Rule("*/5 * * * *")
        """,
    )

    assert sorted(re.findall(r"\(dibs.W007\) .*rules.py:(\d+)", project.manage("check"))) == lines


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


def test_a_backend_whose_jobs_can_start_before_a_request_commits_is_reported(project):
    project.configure("""
        database["ATOMIC_REQUESTS"] = True
        DATABASES |= {"last": dict(database), "replica": database | {"TEST": {"MIRROR": "default"}}}
        for alias, options in {
            "first": {"on_commit": True},
            "waits": {"on_commit": "last"},
            "joins": {"database": "last"},
            "early": {"database": "default"},
            "memory": {"url": "memory://"},
        }.items():
            TASKS[alias] = backend | {"OPTIONS": options}
    """)

    checked = project.manage("check")

    assert sorted(re.findall(r"\(dibs.I001\) .*TASKS\['(\w+)'\]", checked)) == ["default", "early", "first"]
    assert "List 'default' last in DATABASES" in checked
    assert "Set 'on_commit': 'last' in TASKS['first']['OPTIONS']." in checked


@pytest.mark.parametrize(
    ("settings", "is_reported"),
    [
        ("del TASKS", True),
        ("backend['OPTIONS'] = {'on_commit': True}", False),
        ("SILENCED_SYSTEM_CHECKS = ['dibs.I001']", False),
        ("TASKS = {'mail': backend | {'OPTIONS': {'on_commit': True}}}; INSTALLED_APPS = ['dibs.django']", False),
    ],
)
def test_atomic_requests_concern_only_a_backend_that_is_used(project, settings, is_reported):
    project.configure(f"database['ATOMIC_REQUESTS'] = True\n{settings}")

    assert ("dibs.I001" in project.manage("check", "--fail-level", "WARNING")) == is_reported
