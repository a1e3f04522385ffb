"""The jobs of Django's own tasks, whose keywords the releases up to 0.4.0 stored by position."""

import json

import pytest

from tests.compat.releases import BROKERS, releases_from
from tests.compat.versions import Version

SETTINGS = """
import os
INSTALLED_APPS = ["dibs.django", "shop"]
OPTIONS = {"url": os.environ["DIBS_URL"], "namespace": os.environ["DIBS_TEST_NAMESPACE"]}
TASKS = {"default": {"BACKEND": "dibs.django.DibsBackend", "OPTIONS": OPTIONS}}
"""
TASKS = """
from django.tasks import task

@task(takes_context=True)
def greet(context, name, greeting="Hello", mark="."):
    call = context.task_result
    return [f"{greeting} {name}{mark}", call.args, call.kwargs, call.task.priority]
"""
START = "import django, json, sys; django.setup(); from dibs.django import app; from shop.tasks import greet\n"
ENQUEUE = START + 'print(greet.using(priority=30).enqueue("Ada", mark="!", greeting="Hi").id)'
FINISH = f"""{START}
from tests.support.waiting import until
until(lambda: app.drain())
until(lambda: greet.get_result(sys.argv[1]).is_finished)
found = greet.get_result(sys.argv[1])
print(json.dumps([found.return_value, found.args, found.kwargs]))
"""


@pytest.mark.parametrize(
    ("release", "shared_world"),
    [(release, broker) for release in releases_from("0.2.0") for broker in BROKERS[release]],
    indirect=["shared_world"],
)
def test_a_job_keeps_its_keywords_and_its_priority(release, shared_world, tmp_path):
    (tmp_path / "shop").mkdir()
    for name, text in {"settings.py": SETTINGS, "shop/__init__.py": "", "shop/tasks.py": TASKS}.items():
        (tmp_path / name).write_text(text)
    variables = {"DIBS_URL": shared_world.url, "DIBS_TEST_NAMESPACE": getattr(shared_world, "namespace", "")}
    variables |= {"DJANGO_SETTINGS_MODULE": "settings", "PYTHONPATH": str(tmp_path)}
    job = Version(release, tmp_path, variables).python("-c", ENQUEUE).strip()

    new = Version(None, tmp_path, variables)
    if shared_world.name == "postgres":
        new.dibs("migrate")
    returned, *call = json.loads(new.python("-c", FINISH, job))

    assert call == [["Ada"], {"greeting": "Hi", "mark": "!"}]
    assert returned == ["Hi Ada!", *call, 30]
