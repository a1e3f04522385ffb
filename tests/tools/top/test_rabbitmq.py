"""`dibs top` and `dibs status` on RabbitMQ: the same screen, and a server that dies while it is open."""

import re
import signal
import urllib.request
from collections.abc import Callable

import pytest

from dibs.model.message import new_id
from tests.cli.conftest import Shell
from tests.support.rabbit_node import Node
from tests.support.waiting import until
from tests.support.workers import Worker
from tests.tools.top.tmux import Tmux


@pytest.fixture
def shell(shell: Shell, rabbit_node: Node) -> Shell:
    """A shell on RabbitMQ with queues of its own."""
    shell.env["DIBS_URL"] = rabbit_node.url
    tasks = shell.directory / "tasks.py"
    tasks.write_text(tasks.read_text().replace("Dibs()", f"Dibs(namespace='t{new_id()[-12:]}')"))
    return shell


def test_workers_jobs_and_failures_are_seen_and_a_server_that_dies_is_told(
    shell: Shell, start_worker: Callable[..., Worker], tmux: Tmux, rabbit_node: Node
) -> None:
    start_worker("-p", "1")
    failed = shell.ok("enqueue", "tasks:app.fail").out.strip()
    until(lambda: shell.dibs("result", failed).code == 5)
    running = shell.ok("enqueue", "tasks:app.send", '"half way"').out.strip()

    tmux.type("dibs top")
    tmux.wait("tasks.send +mail +████░░░░░░ 45% half way")
    tmux.wait(r"fragile +0 +0 +– +1 +0/s ")
    tmux.wait("dead   tasks.fail +ValueError: boom")

    tmux.press("p")
    tmux.wait(r"Pause queue \S+\? y/n")
    tmux.press("y")
    tmux.wait(" paused ")

    rabbit_node.kill()
    tmux.wait("showing data from")
    tmux.wait("tasks.fail")

    rabbit_node.start()
    tmux.wait("showing data from", gone=True)
    tmux.resize(120, 40)
    tmux.wait("45% half way")
    tmux.press("2", "Down")
    tmux.wait(f"job {running}")
    tmux.press("c")
    tmux.wait(rf"Cancel tasks.send {running}\? y/n")
    tmux.press("y")
    until(lambda: shell.dibs("result", running).code == 6)


def test_a_queue_whose_worker_is_busy_is_not_said_to_have_nobody(
    shell: Shell, start_worker: Callable[..., Worker]
) -> None:
    worker = start_worker("-p", "1", "--metrics", "0")
    for queue in ("mail", "fragile") * 2:
        shell.ok("enqueue", "tasks:app.send", '"x"', "--queue", queue)
    # What came from two queues for one slot was given back, and its subscription given up: so counts the server.
    server = f"{shell.env['DIBS_URL']}?ledger=off"
    until(lambda: {info["consumers"] for info in shell.ok("queues", "--json", DIBS_URL=server).json()} == {0, 1})
    assert {info["consumers"] for info in shell.ok("queues", "--json").json()} == {1}

    seen = shell.ok("top").out

    address = re.search(r"http://\S+/metrics", worker.log)
    assert address
    with urllib.request.urlopen(address[0], timeout=20) as answer:
        metrics = answer.read().decode()
    assert "no consumer" not in seen
    assert len(re.findall(r"^(?:fragile|mail) .* 1(?:  [a-z].*)?$", seen, re.MULTILINE)) == 2
    assert len(re.findall(r"^dibs_queue_consumers{.*} 1$", metrics, re.MULTILINE)) == 2


def test_a_probe_sees_busy_workers_and_a_server_that_hangs(
    shell: Shell, start_worker: Callable[..., Worker], rabbit_node: Node
) -> None:
    assert shell.dibs("status", "--check").code == 9
    start_worker("-p", "1")
    shell.ok("enqueue", "tasks:app.send", '"half way"')
    until(lambda: "half way" in shell.ok("workers", "--json").out)

    checked = shell.dibs("status", "--check", "--json")
    assert (checked.code, checked.json()["without_consumers"], checked.json()["workers"]) == (0, [], 1)
    assert "can't list" in shell.refused("status", "--check", DIBS_APP=None)

    rabbit_node.freeze()
    try:
        assert rabbit_node.url.rpartition("@")[2].rstrip("/") in shell.refused("status", "--check", code=1)
    finally:
        rabbit_node._process.send_signal(signal.SIGCONT)
