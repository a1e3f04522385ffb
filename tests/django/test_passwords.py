"""No error under Django has the password of `DATABASES` or `TASKS`."""

import socket

import pytest

from tests.support.source_imports import SOURCE
from tests.support.telltale import PASSWORD

DATABASE = """
    DATABASES["jobs"] = {
        "ENGINE": "django.db.backends.postgresql", "NAME": "shop", "USER": "u", "PASSWORD": os.environ["TELLTALE"],
        "HOST": "127.0.0.1", "PORT": os.environ["CLOSED_PORT"],
    }
    backend["OPTIONS"] = {"database": "jobs", "handover_timeout": 0.2}
"""
BAD_URL = """backend["OPTIONS"] = {"url": f"amqp://u:{os.environ['TELLTALE']}@h?heartbeat=0"}"""


@pytest.mark.parametrize("settings", [DATABASE, BAD_URL], ids=["outage", "bad URL"])
def test_an_error_has_no_password_of_the_settings(project, settings):
    project.configure("import os")
    project.configure(settings)

    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        project.env |= {"TELLTALE": PASSWORD, "CLOSED_PORT": str(unused.getsockname()[1])}
        found = project.shell(f"""
            import os, runpy
            from dibs.django import app
            from dibs.django.config import HAS_TASKS
            if HAS_TASKS:
                from django.tasks import task_backends
            telltale = runpy.run_path({str(SOURCE.parent / "tests/support/telltale.py")!r})
            found = []
            for call in (
                lambda: app.control.queues(),
                lambda: task_backends["default"].get_result("1") if HAS_TASKS else app.job("1").status(),
                lambda: app.use(f"amqp://u:{{os.environ['TELLTALE']}}@h:port"),
            ):
                try:
                    call()
                except Exception as error:
                    found.append(telltale["leaks"](error))
            print(found)
        """)

    assert found == "[[], [], []]"
