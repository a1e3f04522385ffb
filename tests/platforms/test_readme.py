"""The README from top to bottom, and two guides that it links. Code and commands are read from the pages."""

import re
from itertools import pairwise

from tests.platforms.project import ROOT, SERVERS, has_ended
from tests.support.waiting import until

PAGES = ("README.md", "docs/start/tutorial.md", "docs/web/django.md")
TEXT = "".join((ROOT / page).read_text(encoding="utf-8") for page in PAGES)
CODE = re.findall(r"```python\n(.*?)```", TEXT, re.DOTALL)
#: The examples that are named files.
FILES = {found[1]: code for code in CODE if (found := re.match(r"# (\w+\.py)\n", code))}
ALL_TASKS = "".join(code for code in CODE if code.startswith("# tasks.py"))

OPTIONS = """
from dibs import Cron, Limit

@app.task(retries=5, timeout=30)
async def fetch(url: str) -> None: ...

@app.task(schedule=Cron("0 3 * * *", zone="Europe/Berlin"))
def nightly_report() -> None: ...

@app.task(unique="customer_id", limit=Limit("crm", running=2))
def sync(customer_id: int) -> None: ...
"""
EXPORT = """
import asyncio
from dibs import Checkpoint

@app.task
async def export(pages: int, *, done: Checkpoint[int] = Checkpoint(0)) -> None:
    for page in range(done.value, pages):
        print("exporting page", page)
        await asyncio.sleep(1)
        done.save(page + 1)
"""
MANAGE = """
import os, sys
from django.core.management import execute_from_command_line

os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
execute_from_command_line(sys.argv)
"""
OTHER_SETTINGS = """
from pathlib import Path

SECRET_KEY = "test"
FILE = Path(__file__).with_name("db.sqlite3")
OPTIONS = {"transaction_mode": "IMMEDIATE"}
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": FILE, "OPTIONS": OPTIONS}}
"""
DJANGO_TASKS = """
from dibs.django import app

@app.task
def total(a: int, b: int) -> int:
    return a + b
"""


def command(start):
    line, *_ = re.findall(rf"^\$ ({re.escape(start)}.*?)(?: +#.*)?$", TEXT, re.MULTILINE)
    return line


def test_the_first_job_runs_with_the_defaults(project):
    project.write("tasks.py", FILES["tasks.py"])
    worker = project.start(*command("dibs worker tasks").split())

    assert project.paste(command('python -c "from tasks import greet')) == "Hello, Ada!\n"
    assert project.run("dibs", "doctor").endswith("nothing wrong\n")
    worker.press_ctrl_c()
    assert worker.wait() == 0
    assert not re.search("WARNING|ERROR|Traceback", worker.output)


def test_the_book_continues_with_the_next_chapter_after_ctrl_c(project):
    project.write("tasks.py", ALL_TASKS)
    start = command("dibs worker tasks").split()
    project.paste(command('python -c "from tasks import book'))
    first = project.start(*start)
    first.wait_for("paying for chapter 2")

    first.press_ctrl_c()
    assert first.wait() == 0
    second = project.start(*start)

    chapters = [str(chapter) for chapter in range(1, 11)]
    assert re.findall(r"Chapter (\d+)", project.paste(command("dibs job novel"))) == chapters
    assert re.findall(r"paying for chapter (\d+)", first.output + second.output) == chapters


def test_a_job_continues_at_its_checkpoint_after_ctrl_c(project):
    project.write("tasks.py", FILES["tasks.py"] + EXPORT)
    start = command("dibs worker tasks").split()
    project.run("python", "-c", "from tasks import export; export.enqueue(20)")
    first = project.start(*start)
    first.wait_for("exporting page 1")

    first.press_ctrl_c()
    assert first.wait() == 0
    second = project.start(*start)

    second.wait_for(f"exporting page {first.output.count('exporting page')}")
    pages = re.findall(r"exporting page (\d+)", first.output + second.output)
    assert pages == [str(page) for page in range(len(pages))]


def test_only_the_committed_order_is_shipped(project):
    project.write("orders.py", FILES["orders.py"])
    project.paste(command('python -c "from orders'))

    assert re.findall(r"shipping a \w+", project.paste(command("dibs worker orders"))) == ["shipping a book"]


def test_tasks_with_a_time_limit_a_schedule_and_keys_run(project):
    project.write("tasks.py", FILES["tasks.py"] + OPTIONS)
    script = """
from tasks import *
print(fetch.enqueue("page").result(), sync.enqueue(7).result())
"""
    project.start("dibs", "worker", "tasks:app", "-p", "1")

    assert project.run("python", "-c", script) == "None None\n"
    assert "Europe/Berlin" in project.run("dibs", "schedules")


def test_the_pytest_fixture_runs_a_job(project):
    for name in ("tasks.py", "test_tasks.py"):
        project.write(name, FILES[name])

    assert "1 passed" in project.run("python", "-m", "pytest", "-q")
    assert not project.has("dibs.db")


def test_manage_py_runs_a_worker_until_ctrl_c(project):
    project.write("settings.py", FILES["settings.py"].replace("...", '"shop"') + OTHER_SETTINGS)
    project.write("manage.py", MANAGE)
    (project.folder / "shop").mkdir()
    project.write("shop/tasks.py", DJANGO_TASKS)
    enqueue = "from shop.tasks import total; print(total.enqueue(1, 2).result())"
    project.run("python", "manage.py", "migrate")
    worker = project.start("python", "manage.py", "dibs", "worker", "-p", "1")
    supervisor = worker.supervisor.pid

    assert project.run("python", "manage.py", "shell", "-v", "0", "-c", enqueue) == "3\n"
    assert worker.process.poll() is None
    worker.press_ctrl_c()
    assert worker.wait() == 0
    assert has_ended(supervisor)


def test_another_worker_starts_the_message_of_a_killed_one(project):
    project.write("tutorial.py", FILES["tutorial.py"])
    start = command("dibs worker tutorial:app").split()
    workers = [project.start(*start), project.start(*start)]

    assert len(project.paste(command("dibs send").replace("Pune", "Pune" + "." * 100)).split()) == 2
    for line in ("started Pune", "finished Oslo."):
        until(lambda line=line: any(line in worker.output for worker in workers))
    busy, idle = sorted(workers, key=lambda worker: "started Pune" not in worker.output)
    busy.supervisor.kill()

    idle.wait_for("started Pune")
    assert "finished Pune" not in busy.output


def test_a_waiting_job_moves_through_every_broker(project):
    project.write("tasks.py", FILES["tasks.py"].replace("Dibs()", 'Dibs(namespace="moving")'))
    urls = ["sqlite:///dibs.db", *SERVERS.values(), "sqlite:///last.db"]
    job = project.run("dibs", "enqueue", f"{project.folder / 'tasks.py'}:app.greet", '"Ada"').split()[-1]

    for old, new in pairwise(urls):
        project.run("dibs", "move", old, new, "--app", "tasks:app", "--yes")

    assert job in project.run("dibs", "jobs", "--app", "tasks:app", "--url", urls[-1], "--json")
