"""An app without a URL has one database, from whichever directory its programs start."""

import re
import shlex
import subprocess
import sys
import zipfile

import pytest

TASKS = """\
from dibs import Dibs

app = Dibs()

@app.task
def report():
    print("reporting")

if __name__ == "__main__":
    report.enqueue()
"""
ENQUEUE = "from shop.tasks import report; report.enqueue()"


@pytest.fixture
def project(shell):
    """The directory of a package. The commands of `shell` run in its parent."""
    del shell.env["DIBS_URL"]
    folder = shell.directory / "project"
    (folder / "shop").mkdir(parents=True)
    (folder / "shop" / "__init__.py").touch()
    (folder / "shop" / "tasks.py").write_text(TASKS)
    (folder / "nightly.py").write_text(ENQUEUE)
    shell.env["PYTHONPATH"] = str(folder)
    return folder


def python(shell, *arguments, text=""):
    line = [sys.executable, *arguments]
    return subprocess.run(
        line, cwd=shell.directory, env=shell.env, input=text, capture_output=True, text=True, check=False
    )


def follow(shell, error):
    (url,) = shlex.split(re.search(r"DIBS_URL=(.*)", error.splitlines()[-1])[1])
    shell.env["DIBS_URL"] = url


def test_every_way_to_start_a_program_finds_the_file_of_the_worker(shell, project):
    (shell.directory / "link.py").symlink_to(project / "nightly.py")
    ways = [["project/nightly.py"], ["link.py"], ["project/shop/tasks.py"], ["-m", "shop.tasks"], ["-c", ENQUEUE]]

    assert [python(shell, *way).returncode for way in ways] == [0] * len(ways)
    shell.ok("enqueue", "shop.tasks:app.report")

    assert shell.paste("cd project && dibs worker shop.tasks --burst -p 1").count("reporting") == len(ways) + 1
    assert list(shell.directory.rglob("dibs.db")) == [project / "dibs.db"]


def test_the_programs_of_a_task_inherit_the_file(shell, project):
    (project / "shop" / "tasks.py").write_text(
        TASKS.replace('print("reporting")', 'import os; os.system("printenv DIBS_URL")')
    )
    shell.ok("enqueue", "shop.tasks:app.report")

    assert shell.ok("worker", "shop.tasks", "--burst", "-p", "1").out == f"sqlite:///{project}/dibs.db\n"


def test_an_app_in_the_first_module_of_a_package_has_the_same_file(shell, project):
    (project / "shop" / "tasks.py").rename(project / "shop" / "__init__.py")

    shell.ok("enqueue", "shop:app.report")

    assert list(shell.directory.rglob("dibs.db")) == [project / "dibs.db"]


@pytest.mark.parametrize("way", [["-c", TASKS], ["-"]], ids=["-c", "-"])
def test_without_a_module_the_file_is_in_the_working_directory(shell, project, way):
    python(shell, "-W", "ignore", *way, text=TASKS)

    assert list(shell.directory.rglob("dibs.db")) == [shell.directory / "dibs.db"]


def test_a_command_without_an_app_fills_no_file_that_no_worker_uses(shell, project):
    (project / "shop" / "tasks.py").write_text(TASKS + "app.queue('plain')")

    assert "pass --app or --url" in shell.refused("send", "plain", "x", code=1)
    shell.ok("send", "plain", "x", "--app", "shop.tasks")
    shell.paste("cd project && dibs send plain x")

    assert list(shell.directory.rglob("dibs.db")) == [project / "dibs.db"]


def test_another_file_in_the_working_directory_is_not_left_behind(shell, project):
    shell.ok("enqueue", "shop.tasks:app.report", "--url", "sqlite:///dibs.db")

    errors = python(shell, "project/nightly.py").stderr, shell.refused("worker", "shop.tasks", "--burst", "-p", "1")

    for error in errors:
        assert f"{project}/dibs.db, but the working directory has another, {shell.directory}/dibs.db" in error
    assert not (project / "dibs.db").exists()
    follow(shell, errors[0])
    assert python(shell, "project/nightly.py").returncode == 0
    assert shell.ok("worker", "shop.tasks", "--burst", "-p", "1").out.count("reporting") == 2


@pytest.mark.parametrize("place", ["site-packages", "shop.zip"])
def test_an_installed_app_must_name_its_broker(shell, project, place):
    shell.env["PYTHONPATH"] = str(shell.directory / place)
    if place == "site-packages":
        project.rename(shell.directory / place)
    else:
        with zipfile.ZipFile(shell.directory / place, "w") as archive:
            for file in project.rglob("*.py"):
                archive.write(file, file.relative_to(project))

    error = python(shell, "-c", ENQUEUE).stderr

    assert f"is installed in {shell.directory / place}" in error
    assert not list(shell.directory.rglob("dibs.db"))
    follow(shell, error)
    assert python(shell, "-c", ENQUEUE).returncode == 0
