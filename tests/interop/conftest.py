"""Programs that know nothing of dibs, built and ready to run, and a server whose queues are gone before each test."""

import contextlib
import os
import shutil
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pika
import pytest

from dibs import Dibs
from tests.support.evidence import Event, events
from tests.support.rabbit_node import Node, _free_port
from tests.support.waiting import until
from tests.support.workers import Worker

EXAMPLES = Path(__file__).parent.parent.parent / "examples" / "interop"
#: Every queue and exchange of these tests; the programs use fixed names, so each test begins without them.
QUEUES = ("task_queue", "task_queue.dead", "pictures", "pictures.dead")
_ENABLE_MANAGEMENT = """
application:load(rabbitmq_management),
ok = application:set_env(rabbitmq_management, tcp_config, [{port, %d}, {ip, "127.0.0.1"}]),
{ok, File} = application:get_env(rabbit, enabled_plugins_file),
ok = file:write_file(File, "[rabbitmq_management]."),
{ok, _, _} = rabbit_plugins:ensure(File).
"""


def build_go(directory: Path, main: Path, *others: Path) -> Path:
    """Build a Go program into the directory, as the README of the examples says, and return its path."""
    environment = {**os.environ, "GO111MODULE": "off", "GOPATH": os.environ.get("GOCODE", "/usr/share/gocode")}
    subprocess.run(["go", "build", "-o", directory / main.stem, main, *others], env=environment, check=True)
    return directory / main.stem


def node_command(source: Path, directory: Path) -> list[str]:
    """Copy a JavaScript program into the directory, beside its packages, and return the command that runs it."""
    packages = Path(sys.prefix) / "share" / "dibs-interop" / "node_modules"
    assert all((packages / name).is_dir() for name in ("amqplib", "pg")), "run: make .venv/.installed-npm"
    (directory / "node_modules").symlink_to(packages)
    return ["node", str(shutil.copy(source, directory))]


@pytest.fixture(scope="session")
def go_programs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory of the Go programs for RabbitMQ."""
    directory = tmp_path_factory.mktemp("go")
    for name in ("send", "consume", "enqueue_job"):
        build_go(directory, EXAMPLES / "go" / f"{name}.go", EXAMPLES / "go" / "session.go")
    return directory


@pytest.fixture(scope="session")
def node_program(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    """The command that runs `enqueue_job.mjs`."""
    return node_command(EXAMPLES / "enqueue_job.mjs", tmp_path_factory.mktemp("node"))


@pytest.fixture(scope="session")
def management_port() -> int:
    """A free port for the node's HTTP API."""
    return _free_port()


@pytest.fixture
def management_api(bench: Bench, rabbit_node: Node, management_port: int) -> str:
    """The URL of the node's HTTP API, of which `enqueue_job.sh` is a client.

    Switched on while the node runs, so that no other test pays for it; a restart switches it off.
    """
    url = f"http://127.0.0.1:{management_port}"

    def answers() -> bool:
        with contextlib.suppress(OSError), urllib.request.urlopen(url, timeout=5):
            return True
        return False

    if not answers():
        rabbit_node.eval(_ENABLE_MANAGEMENT % management_port)
        until(answers)
    return f"http://guest:guest@127.0.0.1:{management_port}/api"


class Foreign:
    """A program that knows nothing of dibs, running."""

    def __init__(self, command: list[str], url: str, log: Path) -> None:
        self._log = log
        with log.open("wb") as output:
            self._process = subprocess.Popen(
                command, env={**os.environ, "AMQP_URL": url}, stdout=output, stderr=subprocess.STDOUT
            )

    @property
    def log(self) -> str:
        """What it has said so far."""
        return self._log.read_text()

    def wait_for(self, text: str) -> None:
        """Wait until it has said this."""
        until(lambda: text in self.log or self._process.poll() is not None)
        assert text in self.log, self.log

    def end(self) -> None:
        """Stop it."""
        self._process.kill()
        self._process.wait()


class Bench:
    """One test's programs around one server."""

    def __init__(self, url: str, directory: Path, stack: contextlib.ExitStack) -> None:
        self.url = url
        self.app = Dibs(url)
        stack.callback(self.app.close)
        self._directory = directory
        self._evidence = directory / "evidence.tsv"
        self._stack = stack

    def dibs_worker(self, queue_type: str = "") -> Worker:
        """Start a dibs worker with the app of `tasks.py`, and wait until it consumes."""
        env = {"DIBS_URL": self.url, "DIBS_TEST_LOG": str(self._evidence), "DIBS_TEST_QUEUE_TYPE": queue_type}
        worker = Worker("tests.interop.tasks:app", "-p", "1", directory=self._directory / "logs", env=env)
        return self._stack.enter_context(worker).wait_ready()

    def foreign_worker(self, command: list[str]) -> Foreign:
        """Start a plain consumer, and wait until it consumes."""
        worker = Foreign(command, self.url, self._directory / "foreign.log")
        self._stack.callback(worker.end)
        worker.wait_for("consuming task_queue")
        return worker

    def run(self, command: list[str], **environment: str) -> subprocess.CompletedProcess[str]:
        """Run a foreign program to its end."""
        env = {**os.environ, "AMQP_URL": self.url, **environment}
        return subprocess.run(command, env=env, capture_output=True, text=True, timeout=30, check=False)

    def wait_for(self, kind: str, count: int = 1) -> list[Event]:
        """Wait until dibs' worker recorded so many events, and return them."""
        until(lambda: len(events(self._evidence, kind)) >= count)
        return events(self._evidence, kind)

    def recorded(self) -> list[Event]:
        """Return what dibs' worker recorded so far."""
        return events(self._evidence)


@pytest.fixture
def bench(rabbit_node: Node, tmp_path: Path) -> Iterator[Bench]:
    """A server without the queues of these tests, and whatever the test starts around it."""
    rabbit_node.start()
    delete_queues(rabbit_node.url)
    with contextlib.ExitStack() as stack:
        yield Bench(rabbit_node.url, tmp_path, stack)
    delete_queues(rabbit_node.url)


def delete_queues(url: str) -> None:
    """Delete what an earlier test left."""
    with contextlib.closing(pika.BlockingConnection(pika.URLParameters(url))) as connection:
        channel = connection.channel()
        for queue in QUEUES:
            channel.queue_delete(queue)
