"""`dibs demo`, the real thing: its exit code, and the figures of its table."""

import os
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from dibs.tools.demo.scenario import FIRST_BATCH
from dibs.tools.demo.tasks import NAMESPACE, QUEUE, VICTIM
from dibs.tools.harness.event_log import Evidence
from tests.support.waiting import until
from tests.support.worlds import World
from tests.support.worlds_sqlite import Process

pytestmark = pytest.mark.releases

COMMAND = [sys.executable, "-P", "-m", "dibs", "demo"]


def demo(*arguments: str, directory: Path) -> subprocess.CompletedProcess[str]:
    """Run the demo with a temporary directory of its own."""
    return subprocess.run(
        [*COMMAND, *arguments],
        env={**os.environ, "TMPDIR": str(directory), "PYTHONIOENCODING": "utf-8"},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


def figures(output: str) -> dict[str, str]:
    """Return the table's second column by its first."""
    found = re.findall(r"^ (\w[\w ]*?)  +(\S+(?: m?s)?)(?: |$)", output, re.MULTILINE)
    return {name: value for name, value in found if not name.startswith("worker")}


def assert_kept(ran):
    """A busy machine can break the demo's two limits of time, and nothing else."""
    is_slow = re.search(r"BROKEN: (kill to rerun|dispatch delay|, )+\.", ran.stdout) is not None
    assert (ran.returncode, ran.stderr) == (1 if is_slow else 0, ""), ran.stdout + ran.stderr
    assert is_slow or "All guarantees held." in ran.stdout
    assert figures(ran.stdout)["kill to rerun"] != "never"


@pytest.fixture
def url(shared_world: World) -> str | None:
    """No URL for SQLite: the demo then makes a file of its own."""
    return None if shared_world.name == "sqlite" else shared_world.url


def test_the_demo_keeps_every_promise_and_shows_it(url: str | None, tmp_path: Path) -> None:
    ran = demo(*(["--url", url] if url else []), directory=tmp_path)

    assert_kept(ran)
    table = figures(ran.stdout)
    assert (table["enqueued"], table["done"], table["lost"], table["run twice"]) == ("24", "24", "0", "1")
    assert table["left over"] == "0"
    assert "killed (SIGKILL)" in ran.stdout
    is_young_on_rabbitmq = (url or "").startswith("amqp") and "once the job has run for 5 s" in ran.stdout
    assert (f"{VICTIM} started over" if is_young_on_rabbitmq else f"{VICTIM} continued at item") in ran.stdout
    assert "\x1b" not in ran.stdout
    assert max(len(line) for line in ran.stdout.splitlines() if str(tmp_path) not in line) <= 80
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("shared_world", ["sqlite", "postgres"], indirect=True)
def test_a_demo_begins_anew_where_one_was_killed_with_its_workers(shared_world: World, tmp_path: Path) -> None:
    url = shared_world.url
    held = f"""
broker = connect({url!r}, namespace={NAMESPACE!r})
broker.send([job({QUEUE!r})])
consumer = broker.consume([{QUEUE!r}], limit=1)
say(len(receive(consumer, 1)))
sys.stdin.read()
"""
    with Process(url, held) as worker:
        assert worker.heard() == "1"

    ran = demo("--url", url, directory=tmp_path)

    assert_kept(ran)


def test_a_demo_that_stands_still_for_longer_than_its_victim_runs_still_kills_it(tmp_path: Path) -> None:
    with subprocess.Popen(COMMAND, env={**os.environ, "TMPDIR": str(tmp_path)}, stdout=subprocess.PIPE) as process:
        try:
            until(lambda: any(tmp_path.glob("*/evidence")))
            evidence = Evidence(next(tmp_path.glob("*/evidence")))
            until(lambda: any(event.job == VICTIM for event in evidence.news()))

            process.send_signal(signal.SIGSTOP)
            time.sleep(FIRST_BATCH[VICTIM] + 0.2)
            process.send_signal(signal.SIGCONT)

            assert any(b"in the middle of job" in line for line in process.stdout)
        finally:
            process.terminate()
            process.communicate()


def test_a_demo_that_is_ended_early_leaves_nothing_behind(tmp_path: Path) -> None:
    with subprocess.Popen(COMMAND, env={**os.environ, "TMPDIR": str(tmp_path)}, stdout=subprocess.PIPE) as process:
        until(lambda: bool(list(tmp_path.glob("*/evidence/*"))))
        children = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()

        process.send_signal(signal.SIGTERM)

        assert process.wait(60) == 128 + signal.SIGTERM
    assert len(children) == 3
    assert not any(Path(f"/proc/{pid}").exists() for pid in children)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("url", "code"), [("redis://localhost", 2), ("memory://", 2), ("sqlite:////no/such/folder/x.db", 1)]
)
def test_a_url_that_can_not_be_used_is_one_line(url: str, code: int, tmp_path: Path) -> None:
    ran = demo("--url", url, directory=tmp_path)

    assert ran.returncode == code
    assert (ran.stdout, ran.stderr.count("\n")) == ("", 1)
    assert ran.stderr.startswith("dibs: ")
