"""A copy of a Django project, whose programs run from another directory. `newest/` needs Django 6."""

import os
import shutil
import subprocess
import sys
import textwrap
from contextlib import ExitStack
from pathlib import Path

import django
import pytest

from tests.support.waiting import TIMEOUT, until

collect_ignore = ["project", *["newest"] * (django.VERSION < (6,))]
SOURCE = Path(__file__).with_name("project")


class Project:
    def __init__(self, folder, source=SOURCE):
        self.directory = shutil.copytree(source, folder / "my site", ignore=shutil.ignore_patterns("*.db*"))
        self.elsewhere = folder / "elsewhere"
        self.elsewhere.mkdir()
        self.env = {}
        self._stack = ExitStack()
        self.append("log", "")

    def __enter__(self):
        return self

    def __exit__(self, *raised):
        self._stack.close()
        print(self.log)

    @property
    def log(self):
        return (self.directory / "log").read_text()

    def append(self, name, code):
        (self.directory / name).parent.mkdir(exist_ok=True)
        with (self.directory / name).open("a") as file:
            file.write(textwrap.dedent(code) + "\n")

    def configure(self, code):
        self.append("mysite/settings.py", code)

    def manage(self, *words, code=0):
        ran = subprocess.run(
            [sys.executable, self.directory / "manage.py", *words],
            cwd=self.elsewhere,
            env=os.environ | self.env,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=4 * TIMEOUT,
            check=False,
        )
        assert ran.returncode == code, ran.stdout
        return ran.stdout.strip()

    def shell(self, code):
        """Run code in the project, and return the last line of its output."""
        start = "from django.core.management import call_command\nfrom shop.tasks import *\n"
        start *= (self.directory / "shop").exists()
        return self.manage("shell", "--no-imports", "-c", start + textwrap.dedent(code)).rpartition("\n")[2]

    def start(self, *words, cwd=None, **options):
        with (self.directory / "log").open("a") as log:
            options |= {"cwd": cwd or self.elsewhere, "env": os.environ | self.env, "stdout": log, "stderr": log}
            process = self._stack.enter_context(subprocess.Popen([sys.executable, *words], **options))
        self._stack.callback(process.kill)
        self._stack.callback(process.wait, TIMEOUT)
        self._stack.callback(process.terminate)
        return process

    def worker(self, *words):
        process = self.start(self.directory / "manage.py", "dibs", "worker", "-p", "1", *words)
        until(lambda: "worker ready" in self.log or process.poll() is not None)
        assert process.poll() is None, self.log
        return process

    def wait_for(self, text):
        until(lambda: text in self.log)


@pytest.fixture
def project(tmp_path):
    with Project(tmp_path) as project:
        yield project


def use_postgres(project, world, port):
    project.configure(f"""
        database.update(ENGINE="django.db.backends.postgresql", HOST="127.0.0.1", PORT={port})
        database.update(NAME="{world.database}", USER="app")
        backend["OPTIONS"] = {{"database": "default"}}
    """)
