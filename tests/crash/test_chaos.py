"""`dibs chaos`, the real thing: everything is killed again and again, and nothing is lost (P1, P2, P3, P7, P8)."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import msgspec
import pytest

from dibs import Dibs
from dibs.errors import DibsError
from dibs.model.selection import EVERY
from dibs.tools.chaos.processes import Processes
from dibs.tools.chaos.tasks import NAMESPACE, SYNC
from tests.crash.node_keeper import kill_options
from tests.support.chaos_runs import LIMITS, SLACK, assert_limits_held, chaos, start
from tests.support.rabbit_node import Node
from tests.support.waiting import until

pytestmark = pytest.mark.chaos

#: Each is made at least once in 25 seconds, and ten kills of an executor are planned.
KINDS = {"executor", "supervisor", "session", "producer", "freeze", "stop", "everybody"}


def workers_below(directory: Path) -> list[int]:
    """Return the processes that were started with this temporary directory."""
    found = []
    for environment in Path("/proc").glob("[0-9]*/environ"):
        with suppress(OSError):
            if f"TMPDIR={directory}".encode() in environment.read_bytes().split(b"\0"):
                found.append(int(environment.parent.name))
    return found


@pytest.mark.timeout(30 + SLACK + 30)
def test_nothing_is_lost_on_sqlite_whoever_is_killed(tmp_path: Path) -> None:
    report = chaos("--seconds", "25", "--jobs", "1200", "--seed", "7", directory=tmp_path)

    assert report["told"] > 1000
    assert report["completed"]["1"] > 0.9 * report["done"]
    assert report["dead"].keys() == {"crashed", "failed"}
    assert report["faults"].keys() >= KINDS
    assert report["faults"]["executor"] >= 5
    assert report["redelivery"]["worker"]["count"] > 0
    assert report["checkpoints"]["continued"] > 0
    assert workers_below(tmp_path) == []
    assert list(tmp_path.iterdir()) == []


@pytest.mark.timeout(30 + SLACK + 30)
def test_nothing_is_lost_on_postgresql_even_if_the_server_is_killed(postgres_world, tmp_path):
    with kill_options(postgres_world.url, lambda: postgres_world.node, tmp_path) as options:
        report = chaos(*options, "--seconds", "12", "--jobs", "400", "--seed", "7", directory=tmp_path)

    assert report["told"] > 300
    assert report["faults"].keys() >= {"broker", "executor", "supervisor"}
    assert (report["ticks"]["due"] > 0, report["ticks"]["twice"]) == (True, [])


@pytest.fixture
def rabbit_node(tmp_path: Path) -> Iterator[Node]:
    """A server of its own: it is killed again and again, and what other tests did to theirs is not the question."""
    with Node(tmp_path / "node") as node:
        node.start()
        yield node


@pytest.fixture
def breaking(rabbit_node: Node, tmp_path: Path) -> Iterator[list[str]]:
    """Options by which chaos kills the node, and has it started by whoever keeps it."""
    with kill_options(rabbit_node.url, lambda: rabbit_node, tmp_path) as options:
        yield options


@pytest.mark.releases
@pytest.mark.timeout(40 + SLACK + 30)
def test_nothing_is_lost_on_rabbitmq_even_if_the_server_is_killed(
    rabbit_node: Node, breaking: list[str], tmp_path: Path
) -> None:
    directory = tmp_path / "own"
    directory.mkdir()
    report = chaos(*breaking, "--seconds", "40", "--jobs", "1500", "--seed", "7", directory=directory)

    assert report["told"] > 1000
    assert report["dead"].keys() == {"crashed", "failed"}
    assert report["faults"].keys() >= KINDS | {"broker"}
    assert report["faults"]["executor"] >= 5
    assert report["checkpoints"]["items"] > 0
    assert workers_below(directory) == []
    assert list(directory.iterdir()) == []


#: Runs chaos, and enqueues a job after each of the first `sys.argv[1]` stops of its workers.
WITH_LATE_JOBS = """
import sys
from dibs.tools.chaos import scenario, tasks
from dibs.tools.chaos.plan import Plan

late = [tasks.work.prepare(0.0) for _ in range(int(sys.argv[1]))]

class Processes(scenario.Processes):
    def end(self):
        super().end()
        if late:
            tasks.app.enqueue_many([late.pop()])
            while not any(info.ready for info in tasks.app.broker.queues([tasks.SYNC])):
                pass

scenario.Processes, scenario._COUNT_TIMEOUT = Processes, 0
sys.exit(scenario.run_chaos(scenario.ChaosOptions(plan=Plan(seed=7, jobs=5, seconds=5), url=sys.argv[2])))
"""


@pytest.mark.parametrize(("late", "code", "verdict"), [(1, 0, "Nothing was lost"), (9, 4, "BROKEN: left over.")])
def test_a_late_duplicate_is_left_over_only_if_workers_cannot_empty_the_queue(
    rabbit_node, tmp_path, late, code, verdict
):
    ran = subprocess.run(
        [sys.executable, "-c", WITH_LATE_JOBS, str(late), rabbit_node.url],
        env={**os.environ, "TMPDIR": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
    )

    assert (ran.returncode, verdict in ran.stdout) == (code, True), ran.stdout + ran.stderr


@pytest.mark.timeout(30 + SLACK + 30)
def test_limits_and_unique_keys_hold_under_kills_on_sqlite(tmp_path):
    report = chaos(*LIMITS, directory=tmp_path)

    assert_limits_held(report)
    assert "supervisor" in report["faults"]


@pytest.mark.timeout(30 + SLACK + 30)
def test_limits_and_unique_keys_hold_under_kills_on_postgresql(postgres_world, tmp_path):
    with kill_options(postgres_world.url, lambda: postgres_world.node, tmp_path) as options:
        report = chaos(*options, *LIMITS, directory=tmp_path)

    assert_limits_held(report)
    assert report["faults"].keys() >= {"broker", "supervisor"}


@pytest.mark.timeout(30 + SLACK + 60)
def test_limits_and_unique_keys_hold_if_the_owner_and_the_server_are_killed(breaking, tmp_path):
    report = chaos(*breaking, *LIMITS, directory=tmp_path)

    assert_limits_held(report)
    assert report["faults"].keys() >= {"owner", "broker"}


@pytest.mark.timeout(30 + SLACK + 30)
def test_the_check_fails_if_the_limit_is_not_enforced(tmp_path):
    report = chaos(*LIMITS, "unenforced", "--seconds", "5", directory=tmp_path, code=4)

    assert any(overlap["key"].startswith("key") for overlap in report["limits"]["overlaps"])
    assert report["series"]["out_of_order"]
    assert report["lost"] == []


def test_a_job_that_vanishes_is_found_to_be_lost(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/queue.db"
    stolen = 0

    with start("--url", url, "--seconds", "5", "--jobs", "500", "--patience", "3", directory=tmp_path) as process:
        thief = Dibs(url, namespace=NAMESPACE)
        while process.poll() is None:
            time.sleep(0.02)
            with suppress(DibsError):  # it does not exist yet, or is busy
                stolen += thief.broker.drop(SYNC, EVERY)
        thief.close()
        out, said = process.communicate()

    report = msgspec.json.decode(out)
    assert process.returncode == 4, said
    assert stolen
    assert report["lost"]
    assert "BROKEN: lost" in said
    assert all(f"{job}: stored at" in said for job in report["lost"][:10])
    (kept,) = tmp_path.glob("dibs-chaos-*")
    assert str(kept) in said


def test_ctrl_c_ends_it_in_good_order_with_a_report_of_what_was_done(tmp_path: Path) -> None:
    with start("--seconds", "60", "--jobs", "2000", directory=tmp_path) as process:
        until(lambda: len(list(tmp_path.glob("*/evidence/*"))) > 8)

        process.send_signal(signal.SIGINT)

        out, said = process.communicate(timeout=60)
    report = msgspec.json.decode(out)
    assert process.returncode == 128 + signal.SIGINT, said
    assert (report["is_whole"], report["lost"]) == (False, [])
    assert workers_below(tmp_path) == []
    assert list(tmp_path.iterdir()) == []


def test_workers_that_are_told_to_end_before_they_listen_are_no_surprise(tmp_path: Path) -> None:
    crew = Processes(tmp_path, tmp_path, f"sqlite:///{tmp_path}/queue.db")

    crew.start_workers()
    crew.end()

    assert crew.surprises == []


def test_two_do_not_use_the_same_queues(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/queue.db"

    with start("--url", url, "--seconds", "60", directory=tmp_path) as first:
        until(lambda: any("worker ready" in log.read_text() for log in tmp_path.glob("*/worker-*.log")))
        with start("--url", url, directory=tmp_path) as second:
            said = second.communicate(timeout=60)[1]
        first.send_signal(signal.SIGTERM)
        first.communicate(timeout=60)

    assert second.returncode == 2
    assert "another dibs chaos is running" in said
    assert first.returncode == 128 + signal.SIGTERM


def test_who_ends_it_while_it_looks_for_another_one_finds_all_as_it_was(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/queue.db"
    app = Dibs(url, namespace=NAMESPACE)
    app.queue(SYNC)
    app.send(SYNC, b"left by one that was cut off")

    with start("--url", url, directory=tmp_path) as process:
        said = process.stderr
        assert said is not None
        until(lambda: "looking for its workers" in said.readline())
        process.send_signal(signal.SIGINT)
        process.communicate(timeout=60)

    assert process.returncode == 128 + signal.SIGINT
    assert {info.name: info.ready for info in app.broker.queues([SYNC])}[SYNC] == 1
    app.close()
