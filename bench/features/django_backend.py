"""The Django backend beside django-tasks-db on SQLite, and its memory and connections.

Each backend gets one worker with one slot, and a database in WAL mode that syncs every commit.
The supervisor's memory includes SQLite's page cache, which grows to 16 MB.
"""

import argparse
import os
import subprocess
import tempfile
from pathlib import Path

from bench.venvs import interpreter, versions

ROOT = Path(__file__).parents[2]
SETTINGS = """
INSTALLED_APPS = ["shop", {app!r}]
TASKS = {{"default": {{"BACKEND": {backend!r}}}}}
options = {{"transaction_mode": "EXCLUSIVE", "init_command": "PRAGMA journal_mode=WAL; PRAGMA synchronous=FULL"}}
DATABASES = {{"default": {{"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db", "OPTIONS": options}}}}
"""
TASKS = """
import os, time
from pathlib import Path
from django.db import connection
from django.tasks import task

@task
def work(number, last):
    if number in (0, last):
        print("figure", time.perf_counter())
    return number

@task
def query(number, last):
    if number % 10 == 9:
        connection.cursor().execute("SELECT 1")
    if (number + 1) % ((last + 1) // 10) == 0:
        for pid in (os.getpid(), os.getppid()):
            pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
            print("figure", pages * os.sysconf("SC_PAGESIZE") / 2**20)
        print("figure", sum(file.resolve().name == "site.db" for file in Path("/proc/self/fd").iterdir()))

def fill(count):
    start = time.perf_counter()
    for number in range(count):
        work.enqueue(number, count - 1)
    print("figure", count / (time.perf_counter() - start))

def flood(count):
    from dibs.django import app
    app.enqueue_many(app.tasks[query.module_path].prepare(number, count - 1) for number in range(count))
"""
DIBS = ("dibs.django.DibsBackend", "dibs worker --burst -p 1")
PEER = ("django_tasks_db.DatabaseBackend", "db_worker --batch --no-startup-delay -v 0")


def measure(python: Path, backend: str, worker: str, producer: str) -> list[float]:
    """Run a producer and then a worker in a new project, and return the figures that they print."""
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "shop").mkdir()
        Path(folder, "shop/tasks.py").write_text(TASKS)
        Path(folder, "settings.py").write_text(SETTINGS.format(app=backend.rpartition(".")[0], backend=backend))
        env = os.environ | {"DJANGO_SETTINGS_MODULE": "settings", "PYTHONPATH": str(ROOT / "src")}
        env.pop("DIBS_URL", None)
        output = "".join(
            subprocess.check_output([python, "-m", "django", *words], cwd=folder, env=env, text=True, timeout=600)
            for words in (["migrate"], ["shell", "-c", f"from shop.tasks import *; {producer}"], worker.split())
        )
    return [float(line.split()[1]) for line in output.splitlines() if line.startswith("figure ")]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="fewer jobs")
    count, many = (1000, 5000) if parser.parse_args().quick else (3000, 100_000)
    python = interpreter(["django>=6", "django-tasks-db", "msgspec"], ROOT / ".bench")
    print(versions(python, ["django", "django-tasks-db"]))
    figures = [measure(python, *system, f"fill({count})") for system in (DIBS, PEER)]
    rates = [(enqueue, count / (last - first)) for enqueue, first, last in figures]
    for name, target, ours, theirs in zip(("enqueue", "drain"), (1, 10), *rates, strict=True):
        print(f"{name}: {ours:,.0f}/s against {theirs:,.0f}/s, {ours / theirs:.1f} times (target {target})")
    samples = measure(python, *DIBS, f"flood({many})")
    print(f"after every {many // 10:,} of {many:,} jobs (target: flat)")
    for index, name in enumerate(("executor, MB", "supervisor, MB", "database connections")):
        print(f"{name}:", *(f"{sample:.3g}" for sample in samples[index::3]))


if __name__ == "__main__":
    main()
