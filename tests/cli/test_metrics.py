"""`dibs worker --metrics`: what a scraper and a prober get while jobs run, and what they can't do to the worker."""

import signal
import socket
import urllib.error
import urllib.request
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from dibs.brokers.contract import QueueInfo
from dibs.errors import BrokerBusy
from dibs.worker.frames import Ready
from dibs.worker.supervisor.monitoring import health
from dibs.worker.supervisor.monitoring.probes import serving
from tests.cli.conftest import Shell
from tests.cli.scraping import scraped
from tests.support.proxy import Proxy
from tests.support.rabbit_node import Node
from tests.support.waiting import until
from tests.support.workers import Worker
from tests.support.worlds import open_app

TASKS = """\
import time
from pathlib import Path

from dibs import Dibs

app = Dibs()


@app.task
def add(left: int, right: int = 2) -> int:
    return left + right


@app.task(queue="fragile", retries=0)
def fail() -> None:
    raise ValueError("boom")


@app.task(queue="slow")
def wait_for(path: str) -> None:
    while not Path(path).exists():
        time.sleep(0.02)
"""


@pytest.fixture
def shell(tmp_path: Path) -> Shell:
    made = Shell(tmp_path)
    (tmp_path / "tasks.py").write_text(TASKS)
    return made


def test_outcomes_are_counted_by_queue_and_task(shell: Shell) -> None:
    for number in range(3):
        shell.ok("enqueue", "tasks:app.add", str(number))
    shell.ok("enqueue", "tasks:app.fail")

    with scraped(shell) as scraper:
        until(lambda: scraper.value("dibs_jobs_total", queue="fragile", task="tasks.fail", outcome="dead") == 1)
        until(lambda: scraper.value("dibs_jobs_total", queue="default", task="tasks.add", outcome="done") == 3)
        samples = scraper.samples()

    add = (("queue", "default"), ("task", "tasks.add"))
    assert samples["dibs_job_duration_seconds_count", add] == 3
    assert samples["dibs_job_wait_seconds_count", add] == 3
    assert samples["dibs_job_wait_seconds_sum", add] > 0
    assert samples["dibs_job_wait_seconds_bucket", (("le", "+Inf"), *add)] == 3
    assert samples["dibs_slots", ()] == 1


def test_a_worker_reports_its_schedules_and_limits(shell, shared_world):
    with open_app(shared_world, shell) as app:
        code = TASKS.replace("import Dibs", "import Dibs, Every, Limit").replace(
            "Dibs()", f"Dibs(namespace={app.namespace!r})"
        )
    code = code.replace('queue="slow"', 'queue="slow", limit=Limit("api", running=1)')
    (shell.directory / "tasks.py").write_text(code + 'app.schedules.declare("sum", Every(seconds=1), add.prepare(1))')

    with scraped(shell) as scraper:
        until(lambda: scraper.value("dibs_schedule_last_success_timestamp_seconds", schedule="sum"))
        for _ in range(2):
            shell.ok("enqueue", "tasks:app.wait_for", '"go"')

        until(lambda: scraper.value("dibs_limit_running", limit="api") == 1)
        until(lambda: scraper.value("dibs_queue_blocked", queue="slow") == 1)
        until(lambda: scraper.value("dibs_queue_ready", queue="slow") == 1)
        until(lambda: scraper.value("dibs_queue_oldest_waiting_seconds", queue="slow") == 0)


def test_what_runs_and_waits_is_seen_while_it_does(shell: Shell) -> None:
    go = shell.directory / "go"
    for _ in range(3):
        shell.ok("enqueue", "tasks:app.wait_for", f'"{go}"')

    with scraped(shell) as scraper:
        until(lambda: scraper.value("dibs_jobs_running") == 1)
        until(lambda: scraper.value("dibs_queue_ready", queue="slow") == 2)
        memory = scraper.value("dibs_executor_memory_bytes", executor="0")
        go.touch()
        until(lambda: scraper.value("dibs_jobs_total", queue="slow", task="tasks.wait_for", outcome="done") == 3)

    assert memory
    assert memory > 1_000_000


def test_it_says_who_the_worker_is(shell: Shell) -> None:
    from importlib.metadata import version

    with scraped(shell) as scraper:
        until(lambda: "dibs_worker_info" in scraper.get("/metrics")[1])
        ((_, labels),) = [key for key in scraper.samples() if key[0] == "dibs_worker_info"]

        assert dict(labels)["version"] == version("dibs")
        assert dict(labels)["app"] == "tasks:app"
        assert dict(labels)["worker"].endswith(f":{scraper.worker.pid}")


def test_probes_tell_a_worker_that_takes_jobs_from_one_that_ends(shell: Shell) -> None:
    go = shell.directory / "go"
    shell.ok("enqueue", "tasks:app.wait_for", f'"{go}"')

    with scraped(shell) as scraper:
        until(lambda: scraper.value("dibs_jobs_running") == 1)
        before = scraper.get("/healthz"), scraper.get("/readyz")
        scraper.worker.signal(signal.SIGTERM)
        until(lambda: scraper.get("/readyz")[0] == 503)
        ending = scraper.get("/healthz")
        go.touch()
        code = scraper.worker.wait()

    assert before == ((200, "ok\n"), (200, "ready\n"))
    assert ending == (200, "ok\n")
    assert code == 0


def test_a_worker_that_lost_its_broker_is_well_and_not_ready_until_it_is_back(
    shell: Shell, rabbit_node: Node
) -> None:
    with Proxy(rabbit_node.port) as proxy, scraped(shell, "--url", proxy.url()) as scraper:
        before = scraper.get("/readyz")
        proxy.refuse()
        proxy.cut()
        until(lambda: scraper.get("/readyz")[0] == 503)
        meanwhile = scraper.get("/healthz"), scraper.value("dibs_worker_ready")
        proxy.accept()
        until(lambda: scraper.get("/readyz")[0] == 200, within=40)

    assert before == (200, "ready\n")
    assert meanwhile == ((200, "ok\n"), 0)


def test_a_supervisor_that_does_not_turn_is_not_well() -> None:
    from typing import cast

    from dibs.worker.supervisor.broker_client import BrokerClient
    from dibs.worker.supervisor.monitoring.health import STUCK_AFTER, Health
    from dibs.worker.supervisor.monitoring.snapshots import SnapshotPublisher
    from dibs.worker.supervisor.shutdown import Shutdown

    health = Health(cast("BrokerClient", None), cast("SnapshotPublisher", None), cast("Shutdown", None))
    well = health.is_responsive
    health._turned -= STUCK_AFTER

    assert well
    assert not health.is_responsive
    assert not health.is_ready


@pytest.mark.parametrize("options", [[], ["--reload"]], ids=["as it is", "with --reload"])
def test_a_port_in_use_is_told_in_one_line_before_anything_starts(shell: Shell, options: list[str]) -> None:
    with closing(socket.create_server(("127.0.0.1", 0))) as other:
        port = other.getsockname()[1]

        line = shell.refused("worker", "tasks:app", "--metrics", str(port), *options)

    assert f"--metrics {port}: Address already in use" in line
    assert not (shell.directory / "queue.db").exists()


@pytest.mark.parametrize("address", ["here", "127.0.0.1", "1:2:3", "70000", "::1:9108", "[::1]"])
def test_an_address_that_is_none_is_refused(shell: Shell, address: str) -> None:
    line = shell.refused("worker", "tasks:app", "--metrics", address)

    assert f"--metrics {address}: must be a port or host:port" in line


@pytest.mark.parametrize(
    "request_bytes",
    [
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03\r\n\r\n",
        b"GET\r\n\r\n",
        b"DELETE /metrics HTTP/1.1\r\n\r\n",
        b"GET /../../etc/passwd HTTP/1.0\r\n\r\n",
        b"GET /" + b"a" * 70_000 + b" HTTP/1.0\r\n\r\n",
        b"GET /metrics HTTP/1.0\r\n" + b"a: b\r\n" * 200 + b"\r\n",
    ],
    ids=["tls", "half", "delete", "elsewhere", "long", "headers"],
)
def test_garbage_is_refused_and_the_next_one_is_answered(shell: Shell, request_bytes: bytes) -> None:
    with scraped(shell) as scraper:
        with scraper.connect() as connection:
            connection.sendall(request_bytes)
            answer = connection.makefile("rb").read()

        assert b"200 OK" not in answer
        assert scraper.get("/metrics")[0] == 200
        assert "Traceback" not in scraper.worker.log


def test_scrapers_that_hang_harm_neither_the_worker_nor_other_scrapers(shell: Shell) -> None:
    with scraped(shell) as scraper:
        silent = [scraper.connect() for _ in range(8)]
        for connection in silent:
            connection.sendall(b"GET /metrics HT")
        shell.ok("enqueue", "tasks:app.add", "1")
        until(lambda: scraper.value("dibs_jobs_total", queue="default", task="tasks.add", outcome="done") == 1)
        ended = [connection.recv(1) for connection in silent]  # after ten seconds each is let go of
        for connection in silent:
            connection.close()

        assert ended == [b""] * 8
        assert scraper.get("/healthz") == (200, "ok\n")


def test_queues_are_counted_though_the_broker_was_away_when_they_were_asked_for_first(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    broker = Mock()
    broker.declare.side_effect = BrokerBusy("away")
    broker.queues.side_effect = lambda names, **_: [
        QueueInfo(name=name, ready=0, running=0, delayed=0, dead=0, consumers=1) for name in names
    ]
    monkeypatch.setattr(health, "connect", lambda *_, **__: broker)
    monkeypatch.setattr(health, "_FRESH", 0.0)
    depths = health.QueueCounts("amqp://h/", Ready("amqp://h/", "", may_declare=True, queues=[], tasks=[]), ("a",))

    assert depths.ask() == []
    assert [info.name for info in depths.ask()] == ["a"]


def test_a_fault_in_an_answer_is_logged_and_the_next_one_is_given(caplog: pytest.LogCaptureFixture) -> None:
    health = Mock(why_unhealthy=lambda: None)
    health.page.side_effect = ValueError("a fault")
    caplog.set_level("INFO")

    with serving("0", health):
        url = caplog.records[0].args[0].removesuffix("/metrics")  # type: ignore[index, union-attr]  # its one field
        with pytest.raises(OSError, match="closed"):
            urllib.request.urlopen(f"{url}/metrics", timeout=20)
        with urllib.request.urlopen(f"{url}/healthz", timeout=20) as answer:
            status = answer.status

    assert status == 200
    assert "ValueError: a fault" in caplog.text


def test_who_starts_anew_finds_the_address_free() -> None:
    with closing(socket.create_server(("127.0.0.1", 0))) as free:
        port = free.getsockname()[1]

    for _ in range(50):
        with serving(str(port), Mock()), socket.create_connection(("127.0.0.1", port)):
            continue


def test_without_the_option_nobody_listens(shell: Shell) -> None:
    with Worker(
        "tasks:app", "-p", "1", directory=shell.directory / "logs", env=shell.env, cwd=shell.directory
    ) as worker:
        worker.wait_ready()
        sockets = Path(f"/proc/{worker.pid}/net/tcp").read_text()
        listening = {line.split()[9] for line in sockets.splitlines()[1:] if line.split()[3] == "0A"}
        own = [str(path.readlink()) for path in Path(f"/proc/{worker.pid}/fd").iterdir()]

    assert not [link for link in own if link.removeprefix("socket:[").removesuffix("]") in listening]


def test_both_ages_grow_while_a_job_blocks_the_only_slot(shell, shared_world):
    namespace = getattr(shared_world, "namespace", "")
    (shell.directory / "tasks.py").write_text(TASKS.replace("Dibs()", f"Dibs(namespace={namespace!r})"))
    shell.env["DIBS_URL"] = shared_world.url
    for _ in range(4):
        shell.ok("enqueue", "tasks:app.wait_for", '"go"')

    with scraped(shell) as scraper:
        for name in ("dibs_worker_longest_running_seconds", "dibs_queue_oldest_waiting_seconds"):
            until(lambda name=name: (scraper.value(name, queue="slow") or 0) > 1.5)
            until(lambda name=name: scraper.value(name, queue="default") == 0)
        (shell.directory / "go").touch()

        until(lambda: scraper.value("dibs_worker_longest_running_seconds", queue="slow") == 0)
