"""A shell for the tests of the command line: real processes, in a directory with an app of its own."""

import atexit
import functools
import json
import os
import pty
import socket
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from dibs import Dibs
from dibs.model.message import Message
from dibs.outcome import Dead

DIBS = [sys.executable, "-m", "dibs"]
#: These commands start other processes, and these variables are read when Python starts: a fork will not do.
_SPAWNING = {"worker", "demo", "chaos"}
_READ_AT_START = ("PYTHON", "LC_", "LANG", "TZ")

TASKS = """\
from dibs import Bury, Dibs, Message

app = Dibs()


@app.task
def add(left: int, right: int = 2) -> int:
    return left + right


@app.task(queue="fragile", retries=0)
def fail(text: str = "boom") -> None:
    raise ValueError(text)


@app.consumer("plain")
def listen(message: Message) -> None:
    if message.text == "bury":
        raise Bury("as it asked")
    print("heard", message.text, flush=True)
"""


class Ran(NamedTuple):
    """What a command left behind."""

    code: int
    out: str
    err: str

    def json(self) -> Any:
        """Return its output read as JSON."""
        return json.loads(self.out)


class Counts(NamedTuple):
    """What a queue holds."""

    ready: int
    delayed: int | None
    dead: int


class Shell:
    """Runs `dibs` as a user would, without a terminal unless told otherwise."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        own = ("DIBS_", "PYTHONUNBUFFERED")  # output is buffered, as it is for users
        self.env = {key: value for key, value in os.environ.items() if not key.startswith(own)}
        self.env |= {"DIBS_URL": "sqlite:///queue.db", "PYTHONWARNINGS": "error", "COLUMNS": "100"}
        self._start_env = _start_env(self.env)
        (directory / "tasks.py").write_text(TASKS)

    def dibs(self, *arguments, text="", **changes):
        """Run a command to its end, with `text` as its input. `changes` set variables, or unset them with None."""
        env = {name: value for name, value in (self.env | changes).items() if value is not None}
        if _SPAWNING.isdisjoint(arguments[:1]) and _start_env(env) == self._start_env:
            return self._forked(arguments, text, env)
        ran = subprocess.run(
            [*DIBS, *arguments],
            cwd=self.directory,
            env=env,
            input=text,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        return Ran(ran.returncode, ran.stdout, ran.stderr)

    def _forked(self, arguments, text, env):
        with tempfile.TemporaryDirectory() as folder:
            streams = [Path(folder, name) for name in ("in", "out", "err")]
            for path, content in zip(streams, (text, "", ""), strict=True):
                path.write_text(content)
            request = {"directory": self.directory, "env": env, "arguments": arguments, "streams": streams}
            parent = _forking_parent(self._start_env)
            try:
                print(json.dumps(request, default=str), file=parent.stdin, flush=True)
                code = int(parent.stdout.readline())
            except BaseException:
                _forking_parent.cache_clear()  # a late answer must not reach the next test
                raise
            return Ran(code, streams[1].read_text(), streams[2].read_text())

    def paste(self, line):
        """Run a line in bash, where it must not fail, and return its output."""
        env = self.env | {"PATH": f"{Path(sys.executable).parent}:{self.env['PATH']}"}
        ran = subprocess.run(
            ["bash", "-c", line], cwd=self.directory, env=env, capture_output=True, text=True, timeout=60, check=False
        )
        assert ran.returncode == 0, ran.stderr
        return ran.stdout

    def ok(self, *arguments: str, **env: str) -> Ran:
        """Run a command that must not fail."""
        ran = self.dibs(*arguments, **env)
        assert ran.code == 0, ran.err
        return ran

    def refused(self, *arguments: str, code: int = 2, **env: str) -> str:
        """Run a command that must fail with one line, and return that line."""
        ran = self.dibs(*arguments, **env)
        assert (ran.code, ran.out) == (code, ""), ran
        assert ran.err.startswith("dibs: ")
        assert ran.err.count("\n") == 1
        assert "Traceback" not in ran.err
        return ran.err

    def at_terminal(self, *arguments: str, answer: str) -> Ran:
        """Run a command at a terminal where somebody types `answer`."""
        ours, theirs = pty.openpty()
        with subprocess.Popen(
            [*DIBS, *arguments],
            cwd=self.directory,
            env=self.env,
            stdin=theirs,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        ) as process:
            os.close(theirs)
            os.write(ours, answer.encode())
            out, err = process.communicate(timeout=60)
        os.close(ours)
        return Ran(process.returncode, out, err)

    def on_screen(self, *arguments, columns):
        """Return the short output of a command at a terminal of this width."""
        ours, theirs = pty.openpty()
        env = self.env | {"COLUMNS": str(columns)}
        subprocess.run([*DIBS, *arguments], cwd=self.directory, env=env, stdout=theirs, timeout=60, check=True)
        os.close(theirs)
        with os.fdopen(ours, "rb", buffering=0) as screen:
            return screen.read(10_000).decode()

    def open(self) -> Dibs:
        """Return an app on the same broker, for what the test itself does: that costs no process."""
        app = Dibs(f"sqlite:///{self.directory}/queue.db")

        @app.task(name="tasks.fail", queue="fragile", retries=0)
        def fail(text: str = "boom") -> None:
            raise ValueError(text)

        return app

    def make_empty(self) -> None:
        """Make the database, with nothing in it: commands that look don't."""
        app = Dibs(f"sqlite:///{self.directory}/queue.db")
        app.broker.queues()
        app.close()

    def counts(self, queue: str) -> Counts:
        """Return what a queue holds."""
        app = self.open()
        (found,) = [info for info in app.broker.queues() if info.name == queue]
        app.close()
        return Counts(found.ready, found.delayed, found.dead)

    def make_dead(self, *texts: str) -> list[str]:
        """Have a job fail with each of these texts, and return their ids."""
        app = self.open()
        fail = app.get_task("tasks.fail")
        ids = [fail.enqueue(text).id for text in texts]
        app.drain()
        app.close()
        return ids


def _start_env(env):
    return frozenset((name, value) for name, value in env.items() if name.startswith(_READ_AT_START))


@functools.cache
def _forking_parent(start_env):
    env = {name: value for name, value in os.environ.items() if not name.startswith(_READ_AT_START)}
    command = [sys.executable, "-P", Path(__file__).with_name("forking.py")]
    parent = subprocess.Popen(
        command, env=env | dict(start_env), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    )
    atexit.register(parent.communicate)
    atexit.register(parent.terminate)  # runs first
    return parent


@pytest.fixture
def closed_port():
    """A port that refuses connections: the test holds it and does not listen."""
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        yield held.getsockname()[1]


@pytest.fixture
def shell(tmp_path: Path) -> Shell:
    """A shell in an empty directory with `tasks.py`, on SQLite."""
    return Shell(tmp_path)


def bury(shell: Shell, *messages: Message) -> None:
    """Have these messages set aside as they are, in the queue "odd"."""
    app = shell.open()
    app.broker.send(messages)
    consumer = app.broker.consume(["odd"], limit=len(messages))
    consumer.settle([(delivery, Dead("unreadable", "no\x1b[2Jgood")) for delivery in consumer.receive(len(messages))])
    app.close()
