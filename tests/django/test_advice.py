"""Suggested commands and errors under `manage.py`."""

import re
import shlex
import subprocess
import sys

import pytest

from dibs.text.commands import command


def test_a_suggested_command_works_where_the_first_was_typed(project):
    project.append("mysite/other.py", "from mysite.settings import *\nTASKS['mail'] = dict(backend)")
    chosen = ["--settings", "mysite.other", "--backend", "mail"]
    project.manage("dibs", "send", "default", "text", *chosen)
    project.manage("dibs", "pause", "default", *chosen)

    output = project.manage("dibs", "doctor", *chosen, code=0)
    words = shlex.split(re.search(r"fix: (.* resume .*)", output)[1])
    project.manage(*words[2:])

    assert words == ["python", str(project.directory / "manage.py"), "dibs", "resume", "default", *chosen]
    assert "dibs.django.worker" not in output
    assert " resume " not in project.manage("dibs", "doctor", *chosen, code=9)


@pytest.mark.parametrize(
    ("options", "variable", "setting"),
    [
        ({"url": "sqlite:///log"}, "sqlite:///ignored.db", "TASKS['default']['OPTIONS']['url']"),
        ({}, "sqlite:///log", "DIBS_URL"),
        ({"database": "default"}, "", "DATABASES['default']['NAME']"),
    ],
)
def test_an_error_names_the_setting_that_chose_the_file(project, options, variable, setting):
    project.append("log", "This file is not a database.")
    project.configure(f"backend['OPTIONS'] = {options}\ndatabase['NAME'] = database['NAME'].with_name('log')")
    project.env["DIBS_URL"] = variable

    assert f"Name another file in {setting}," in project.manage("dibs", "queues", code=1)


def test_errors_in_the_web_process_name_the_setting_and_manage_py(project):
    found = project.shell("""
        from dibs import DibsError
        for call in (lambda: app.control.purge("missing"), lambda: app.use("sqlite:///no/a.db") or count.enqueue()):
            try:
                call()
            except DibsError as error:
                print(error, end=" ")
    """)

    assert "python manage.py dibs queues" in found
    assert "TASKS['default']['OPTIONS']['url']" in found


def test_the_app_of_a_project_becomes_its_backend():
    app = "dibs.django.worker:mail%2Eeu@mysite.settings"

    assert command("worker", app, q="a") == "python manage.py dibs worker -q a --backend mail.eu"
    assert command("job", "-1", app=app) == "python manage.py dibs job --backend mail.eu -- -1"


def test_the_help_may_be_cut_off_by_a_pipe(project):
    command = [sys.executable, "-u", project.directory / "manage.py", "dibs", "--help"]

    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        first = process.stdout.readline()
        process.stdout.close()
        errors = process.stderr.read()

    assert (first, errors, process.returncode) == ("usage: manage.py dibs COMMAND [options]\n", "", 0)
