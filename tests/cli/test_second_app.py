"""The worker and the doctor name the tasks of a second app, and a task that is known under another name."""

import subprocess
import sys
from contextlib import closing

import pytest

from dibs.text.spelling import advise_other_import

BILLING = """\
from dibs import Dibs, Every
app = Dibs({})

@app.task(schedule=Every(hours=1))
def remind(): ...
"""
NAMED = "Module billing has a second app (tasks: billing.remind; schedules: billing.remind)."


def write(shell, arguments="", **more):
    modules = {"billing": BILLING.format(arguments), "main": "import billing\nfrom tasks import app\n"}
    for name, text in (modules | more).items():
        (shell.directory / f"{name}.py").write_text(text)
    shell.make_empty()


def findings(shell, name="second-app"):
    return [each for each in shell.ok("doctor", "--app", "main", "--json").json()["findings"] if each["name"] == name]


def python(shell, *words):
    command = [sys.executable, *words]
    ran = subprocess.run(
        command, cwd=shell.directory, env=shell.env, capture_output=True, text=True, timeout=60, check=True
    )
    return ran.stdout + ran.stderr


@pytest.mark.parametrize("flags", [[], ["--preload"]])
def test_a_worker_names_a_second_app_once(shell, flags):
    write(shell)

    assert shell.ok("worker", "main", "-p", "2", "--burst", *flags).err.count(NAMED) == 1


def test_an_embedded_worker_names_a_second_app(shell):
    write(shell)

    assert python(shell, "-c", "import main\nwith main.app.worker(): pass").count(NAMED) == 1


@pytest.mark.parametrize("silenced", [[], ["dibs.W004"]])
def test_under_django_the_fix_and_the_switch_are_those_of_the_check(shell, silenced):
    pytest.importorskip("django")
    settings = f"import billing\nINSTALLED_APPS = ['dibs.django']\nUSE_TZ = True\nSILENCED_SYSTEM_CHECKS = {silenced}"
    write(shell, settings=settings)

    said = shell.ok("doctor", "--app", "dibs.django.worker:default@settings").out

    assert ("from dibs.django import app" in said) == ("dibs.W004" in said) == (not silenced)


@pytest.mark.parametrize(
    ("arguments", "severity"), [("", "warning"), ("namespace='b'", "note"), ("'sqlite:///other.db'", "note")]
)
def test_the_doctor_names_a_second_app_and_passes(shell, arguments, severity):
    write(shell, arguments)

    (found,) = findings(shell)

    assert found["severity"] == severity
    assert "schedules: billing.remind" in found["what"]
    assert found["mend"].endswith("dibs worker billing:app")


def test_the_doctor_accepts_a_second_app_with_its_own_worker(shell):
    write(shell, billing=BILLING.format("").replace("schedule=Every(hours=1)", "queue='billing'"))
    program = """\
import billing, subprocess, sys, time
with billing.app.worker():
    while not billing.app.control.workers():
        time.sleep(0.05)
    subprocess.run([sys.executable, "-m", "dibs", "doctor", "--app", "main"], check=True)
billing.app.close()
"""

    assert findings(shell)
    assert "second-app" not in python(shell, "-c", program)


def test_apps_with_the_same_tasks_or_none_and_those_of_dibs_are_not_reported(shell):
    program = """\
import dibs.tools.chaos.tasks, dibs.tools.demo.tasks
def greet(): ...
app, twin, bare = dibs.Dibs(), dibs.Dibs(), dibs.Dibs()
app.task(greet), twin.task(greet)
"""
    write(shell, main=program)

    assert not findings(shell)


def test_a_file_that_is_imported_under_two_names_is_named_as_the_cause(shell):
    (shell.directory / "shop").mkdir()
    write(shell, **{"shop/jobs": BILLING.format("") + "import shop.jobs\n"})

    assert "imported as both jobs and shop.jobs" in shell.ok("doctor", "--app", "shop/jobs.py").out


def test_enqueue_says_where_an_unknown_task_is(shell):
    write(shell)

    assert "second app, in module billing" in shell.refused("enqueue", "main:app.billing.remind")
    assert "Did you mean 'tasks.add'?" in shell.refused("enqueue", "main:app.shop.tasks.add")


def test_the_doctor_names_the_other_name_of_a_waiting_task(shell):
    write(shell)
    with closing(shell.open()) as app:
        app.task(name="shop.tasks.add")(lambda: None).using(delay=3600).enqueue()

    (found,) = findings(shell, "unknown-task")

    assert "Did you mean 'tasks.add'?" in found["mend"]


@pytest.mark.parametrize(
    ("name", "known", "fix"),
    [
        ("shop.tasks.greet", "tasks.greet", "dibs worker shop.tasks"),
        ("tasks.greet", "shop.tasks.greet", "import it from shop.tasks"),
        ("__main__.greet", "tasks.greet", "import it from tasks"),
    ],
)
def test_another_import_of_a_module_gets_its_fix(name, known, fix):
    assert fix in advise_other_import(name, [known])


def test_a_function_of_another_module_is_not_suggested():
    assert not advise_other_import("shop.tasks.greet", ["blog.tasks.greet", "greet", "myshop.tasks.greet"])


@pytest.mark.parametrize(
    ("name", "advice"), [("billing.remind", "import it in billing"), ("shop.tasks.add", "worker shop.tasks")]
)
def test_the_log_and_the_error_of_a_job_say_where_its_unknown_task_is(shell, name, advice):
    write(shell)
    with closing(shell.open()) as app:
        job = app.task(name=name)(lambda: None).enqueue()

        log = shell.ok("worker", "main", "-p", "1", "--burst").err

        for text in (log, job.info().error):
            assert advice in text
            assert "Import the task's module" not in text
