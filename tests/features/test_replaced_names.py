"""The manual lists each name of the standard library that an executor replaces. A producer replaces none."""

import json
import os
import re
import subprocess
import sys

import pytest

from tests.docs.reader import DOCS
from tests.support.waiting import TIMEOUT

# Python imports `sitecustomize` at its start, so this runs before dibs is imported, also in an executor.
SITECUSTOMIZE = """
import contextlib, importlib, inspect, io, sys, warnings

# Programs, graphics, and modules whose import has side effects.
SKIPPED = "antigravity distutils ensurepip idlelib lib2to3 readline rlcompleter this tkinter turtle turtledemo"
SUBMODULES = '''concurrent.futures.process concurrent.futures.thread http.server importlib.metadata logging.config
    logging.handlers multiprocessing.pool urllib.request'''


def namespaces():
    for name, module in list(sys.modules.items()):
        if name.partition(".")[0] in sys.stdlib_module_names:
            yield name, module
            for value in vars(module).values():
                if isinstance(value, type):
                    yield f"{value.__module__}.{value.__qualname__}", value


def is_behaviour(value):
    return callable(value) or inspect.ismodule(value) or isinstance(value, (classmethod, property, io.IOBase))


def replaced():
    found = set()
    for owner, prefix, before in BEFORE.values():
        for name, value in dict(vars(owner)).items():
            if name in before:
                is_replaced = value is not before[name] and is_behaviour(before[name])
            else:  # a new attribute of a class can hide an inherited method
                is_replaced = any(is_behaviour(vars(base).get(name)) for base in getattr(owner, "__mro__", ())[1:])
            if is_replaced:
                found.add(f"{prefix}.{name}")
    return sorted(found)


assert "dibs" not in sys.modules
with warnings.catch_warnings(action="ignore"):
    for name in [*sorted(sys.stdlib_module_names - set(SKIPPED.split())), *SUBMODULES.split()]:
        if not name.startswith("_"):
            with contextlib.suppress(ImportError):
                importlib.import_module(name)
with contextlib.suppress(ImportError):
    import typing_extensions  # msgspec imports it, and it replaces two private functions of `typing`
BEFORE = {id(owner): (owner, prefix, dict(vars(owner))) for prefix, owner in namespaces()}
"""

TASKS = """
import os
from sitecustomize import replaced
from dibs import Dibs

app = Dibs(namespace=os.environ["NAMESPACE"])


@app.task
def look():
    return replaced()


@app.task
async def look_async():
    return replaced()
"""


@pytest.fixture
def run(tmp_path):
    """Run a program beside the tasks, and return its variable `found`."""
    (tmp_path / "sitecustomize.py").write_text(SITECUSTOMIZE)
    (tmp_path / "tasks.py").write_text(TASKS)
    path = os.pathsep.join(filter(None, [str(tmp_path), os.environ.get("PYTHONPATH")]))

    def run(*lines, url="sqlite:///dibs.db", namespace=""):
        program = "\n".join(["import json", "from tasks import *", *lines, "print(json.dumps(found))"])
        env = {**os.environ, "PYTHONPATH": path, "DIBS_URL": url, "NAMESPACE": namespace}
        command = [sys.executable, "-c", program]
        ran = subprocess.run(
            command, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=TIMEOUT, check=False
        )
        assert ran.returncode == 0, ran.stderr
        return json.loads(ran.stdout)

    return run


def listed(heading):
    """Return the names in the first column of a section's table."""
    page = (DOCS / "background" / "process-changes.md").read_text()
    section = page.partition(f"# {heading}\n")[2].partition("\n#")[0]
    return set(re.findall(r"`([\w.]+)`", " ".join(re.findall(r"(?m)^\|(.*?)\|", section))))


def test_an_executor_replaces_the_listed_names_and_its_supervisor_none(run):
    in_sync_task, in_async_task, in_supervisor = run(
        "from dibs.cli.main import main",
        "jobs = [look.enqueue(), look_async.enqueue()]",
        "assert main(['worker', 'tasks:app', '--burst', '-p', '1']) == 0",
        "found = [*(job.result() for job in jobs), replaced()]",
    )

    assert set(in_sync_task) == set(in_async_task) == listed("Replaced functions")
    assert in_supervisor == []


def test_a_producer_replaces_no_name(run, shared_world):
    namespace = getattr(shared_world, "namespace", "")

    found = run("look.enqueue()", "found = replaced()", url=shared_world.url, namespace=namespace)

    assert found == []


def test_a_drain_and_a_sandbox_replace_no_name(run):
    found = run(
        "from dibs.testing import Sandbox",
        "job = look.enqueue()",
        "app.drain()",
        "found = job.result()",
        "with Sandbox() as sandbox:",
        "    job = look.enqueue()",
        "    sandbox.drain()",
        "    found += job.result()",
    )

    assert found == []
