"""Projects whose `manage.py` prepares something, and commands that bypass it."""

import os
import subprocess
import sys

import pytest

USE_MANAGE = "name no app: python manage.py dibs worker"
ALIAS = "import sqlite3, sys; sys.modules['Driver'] = sqlite3"


def prepend(project, name, line):
    path = project.directory / name
    path.write_text(f"{line}\n{path.read_text()}")


def bare(project, words, code=2, **variables):
    """Run `dibs` itself in the project, and return its standard error."""
    environment = {name: value for name, value in os.environ.items() if name != "DJANGO_SETTINGS_MODULE"} | variables
    command = [sys.executable, "-P", "-m", "dibs", *words.split()]
    ran = subprocess.run(command, cwd=project.directory, env=environment, capture_output=True, text=True, check=False)
    assert ran.returncode == code, ran.stderr
    return ran.stderr.strip()


@pytest.fixture
def classy(project):
    project.append(
        "mysite/classy.py",
        """
        from configurations import Configuration
        from mysite import settings

        Dev = type("Dev", (Configuration,), {name: value for name, value in vars(settings).items() if name.isupper()})

        class Live(Dev):
            TIME_ZONE = "UTC"
        """,
    )
    project.append("shop/tasks.py", "@app.task\ndef zone():\n    from django.conf import settings")
    project.append("shop/tasks.py", "#\n    print('zone is', settings.TIME_ZONE)")
    (project.directory / "manage.py").write_text(
        "from configurations.management import *\nexecute_from_command_line()"
    )
    project.append(
        "mysite/__init__.py",
        """
        # django-configurations 2.5.1 has only `load_module`, which Python no longer calls.
        from configurations.importer import ConfigurationLoader as Loader

        Loader.create_module = lambda loader, spec: None
        Loader.exec_module = lambda own, new: own.spec.loader.exec_module(new) or own.load_module(new.__name__)
        """,
    )
    project.env |= {"DJANGO_SETTINGS_MODULE": "mysite.classy", "DJANGO_CONFIGURATION": "Dev"}
    return project


@pytest.mark.parametrize("option", ["--preload", "--reload"])
def test_commands_use_the_class_of_django_configurations(classy, option):
    classy.manage("dibs", "enqueue", "zone", "--configuration=Live")

    classy.worker(option, "--configuration", "Live")

    classy.wait_for("zone is UTC")


def test_an_embedded_worker_uses_the_class_of_django_configurations(classy):
    assert classy.shell("with app.worker(): print(double.enqueue(2).result(timeout=60))") == "4"


def test_the_variable_of_django_configurations_alone_changes_nothing(project):
    project.env["DJANGO_CONFIGURATION"] = "Dev"

    project.manage("dibs", "enqueue", "double", "2")


@pytest.mark.parametrize("module", ["shop/models.py", "shop/tasks.py"])
def test_a_line_that_executors_lack_is_given_its_place(project, module):
    prepend(project, "manage.py", ALIAS)
    project.append(module, "import Driver")

    said = project.manage("dibs", "worker", "-p", "1", "--burst", code=2)
    prepend(project, "mysite/__init__.py", ALIAS)

    assert said.endswith("move it to the top of mysite/__init__.py.")
    project.manage("dibs", "worker", "-p", "1", "--burst")


def test_a_job_that_lacks_a_line_of_manage_py_logs_its_place(project):
    prepend(project, "manage.py", ALIAS)
    project.append("shop/tasks.py", "@app.task\ndef late(): import Driver")
    project.manage("dibs", "enqueue", "late")

    assert "the top of mysite/__init__.py." in project.manage("dibs", "worker", "-p", "1", "--burst")


@pytest.mark.parametrize(
    ("words", "settings"),
    [
        ("worker", ""),
        ("worker shop.tasks:app -p 1", ""),
        ("queues --app shop.tasks", "mysite.settings"),
        ("doctor --app dibs.django:app", ""),
        ("enqueue mysite:app.double", ""),
        ("-A mysite worker", ""),
    ],
)
def test_a_command_without_manage_py_is_pointed_to_it(project, words, settings):
    assert bare(project, words, **{"DJANGO_SETTINGS_MODULE": settings} if settings else {}).endswith(USE_MANAGE)


def test_a_worker_that_starts_without_djangos_setup_warns(project):
    said = bare(project, "worker dibs.django:app -p 1 --burst", code=0, DJANGO_SETTINGS_MODULE="mysite.settings")

    assert USE_MANAGE in said


def test_the_advice_for_gevent_works(project):
    patch = "from gevent import monkey; monkey.patch_all({})"
    prepend(project, "manage.py", patch.format(""))
    project.append("shop/models.py", "from gevent import monkey\nassert monkey.is_module_patched('socket')")

    said = project.manage("dibs", "worker", "-p", "1", "--burst", code=2)
    prepend(project, "mysite/__init__.py", patch.format("thread=False"))

    assert said.endswith("needs thread=False.")
    project.manage("dibs", "worker", "-p", "1", "--burst")


def test_celerys_option_for_the_app_is_dropped_under_manage_py(project):
    assert project.manage("dibs", "-A", "mysite", "worker", code=2).endswith("manage.py' dibs worker")


def test_a_worker_that_is_given_the_projects_name_is_told_to_omit_it(project):
    assert "name no app" in project.manage("dibs", "worker", "mysite", code=2)


def test_a_worker_leaves_out_a_queue_and_exits_when_it_is_idle(project):
    project.configure("backend['QUEUES'] = ['default', 'video']")

    said = project.manage("dibs", "worker", "-p", "1", "--exclude-queue", "video", "--max-idle", "0.1")

    assert "no job for 0.1 s" in said
    assert "default" in said
    assert "video" not in said


def test_a_star_cannot_be_combined_with_an_exclusion(project):
    assert "cannot be combined" in project.manage("dibs", "worker", "-q", "*", "--exclude-queue", "default", code=2)
