"""`examples/tutorial.py` as its reader would use it: three workers, and messages from a fourth terminal."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.waiting import until
from tests.support.workers import ROOT, Worker
from tests.support.worlds import World

TEXTS = ["Pune..", "Agra.", "Delhi.", "Kochi.", "Goa"]


def send(world: World, *texts: str) -> None:
    """`dibs send`, as it is typed."""
    command = [sys.executable, "-m", "dibs", "send", "task_queue", *texts]
    subprocess.run(command, env={**os.environ, "DIBS_URL": world.url}, check=True, capture_output=True, timeout=60)


@pytest.fixture
def workers(shared_world: World, tmp_path: Path) -> Iterator[list[Worker]]:
    """Three of them, on an empty queue. The tutorial has no namespace, so on RabbitMQ the queue is purged."""
    broker = shared_world.open(namespace="")
    broker.consume(["task_queue"], limit=1).close()
    broker.purge("task_queue", state="ready")
    with ExitStack() as stack:
        started = [
            stack.enter_context(
                Worker(
                    "examples/tutorial.py", "-p", "1",
                    directory=tmp_path / "logs", env={"DIBS_URL": shared_world.url}, cwd=ROOT,
                )
            )
            for _ in range(3)
        ]  # fmt: skip
        yield [worker.wait_ready() for worker in started]


def received(worker: Worker) -> list[str]:
    return re.findall(r"^started (.*)$", worker.log, re.MULTILINE)


def done(worker: Worker) -> int:
    return len(re.findall(r"^finished ", worker.log, re.MULTILINE))


def test_three_workers_share_the_messages(shared_world: World, workers: list[Worker]) -> None:
    send(shared_world, *TEXTS)
    until(lambda: sum(map(done, workers)) == len(TEXTS))

    assert sorted(text for worker in workers for text in received(worker)) == sorted(TEXTS)
    assert all(received(worker) for worker in workers)
    send(shared_world, *["Mumbai" + "." * 600] * 3)
    until(lambda: all("started Mumbai" in worker.log for worker in workers))  # all three at once


def test_the_message_of_a_killed_worker_is_received_by_another_one(
    shared_world: World, workers: list[Worker]
) -> None:
    send(shared_world, "Pune.....")
    until(lambda: any(map(received, workers)))
    victim = next(worker for worker in workers if received(worker))
    others = [worker for worker in workers if worker is not victim]

    victim.kill()

    until(lambda: any(map(received, others)))
    until(lambda: sum(map(done, others)) == 1)
    assert done(victim) == 0
    assert sorted(received(worker) for worker in others) == [[], ["Pune....."]]
