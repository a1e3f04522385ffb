"""A user's project in a temporary folder: one module of tasks, its SQLite file and its workers."""

import json
import textwrap

import pytest

from dibs import Dibs, JobFailed
from dibs.model.message import Message
from tests.support.workers import Worker

HEAD = """\
import asyncio, logging, os, signal, subprocess, sys, threading, time
from pathlib import Path
import dibs

app = dibs.Dibs()
task = app.task(retries=0)
HOME = Path(__file__).parent
"""
#: Shortens the five seconds that a job's work has to end. They begin after the function, so its outcome is safe.
#: The warning about the work may come too late.
IMPATIENT = "import dibs.worker.executor.runs.leftovers as leftovers; leftovers.INTERRUPT_TIMEOUT = 0.1\n"
#: The ways in which an executor runs plain functions: what the module adds, and the worker's options.
MODES = {
    "main-thread": ("", ()),
    "threads": ("", ("-c", "3")),
    "loop": ("@task\nasync def idle(): ...\n", ("-c", "3")),
    "beside-loop": ("@task\nasync def idle(): ...\n", ()),
}
STOCK = """
import sqlite3

@app.on_start
def connect():
    global db
    db = sqlite3.connect(":memory:")

@task
def count():
    return db.execute("SELECT 1").fetchone()[0]

@task
async def fetch():
    global loop
    loop = asyncio.get_running_loop()
    return count()
"""


class Project:
    """Only workers import the module, so it may do anything to its process."""

    def __init__(self, folder):
        self.folder = folder
        self.app = Dibs(f"sqlite:///{folder}/dibs.db")
        self.app.queue("default")
        self._options = ()
        self._count = 0

    def write(self, source, mode="main-thread", *, first=""):
        more, self._options = MODES[mode]
        (self.folder / "jobs.py").write_text(first + HEAD + textwrap.dedent(source) + more)

    def enqueue(self, name, *args, **fields):
        self._count += 1
        body = json.dumps({"args": args}).encode()
        message = Message(id=f"job-{self._count}", queue="default", task=f"jobs.{name}", body=body, **fields)
        self.app.broker.send([message])
        return self.app.job(message.id)

    def call(self, name, *args):
        return self.enqueue(name, *args).result(timeout=60)

    def log_of(self, job):
        return self.app.broker.ledger.job(job.id).log

    def worker(self, *options, **env):
        arguments = ("jobs:app", "-p", "1", *self._options, *options)
        return Worker(*arguments, directory=self.folder / "logs", env=env, cwd=self.folder)

    def burst(self, *options, **env):
        """Run what is ready and return the worker's log."""
        with self.worker("--burst", *options, **env) as worker:
            assert worker.wait(60) == 0
        return worker.log


@pytest.fixture
def project(tmp_path):
    made = Project(tmp_path)
    yield made
    made.app.close()


def error_of(job):
    with pytest.raises(JobFailed):
        job.result(timeout=60)
    return job.info().error
