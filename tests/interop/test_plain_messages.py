"""P9: plain clients and dibs exchange messages, with either declaration of the tutorials and in either order."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.interop.conftest import EXAMPLES, Bench
from tests.support.waiting import until

pytestmark = pytest.mark.releases
each_language = pytest.mark.parametrize("language", ["python", "go"])
each_form = pytest.mark.parametrize("queue_type", ["", "plain-quorum"], ids=["default", "quorum"])


def client(name, language, go_programs, queue_type=""):
    program = [sys.executable, str(EXAMPLES / f"{name}.py")] if language == "python" else [str(go_programs / name)]
    return [*program, "--quorum"] if queue_type else program


@each_form
def test_a_dibs_consumer_receives_what_a_tutorial_producer_sends(bench, go_programs, queue_type):
    bench.dibs_worker(queue_type)
    senders = {language: client("send", language, go_programs, queue_type) for language in ("python", "go")}
    senders["shell"] = [str(EXAMPLES / "send.sh")]

    for language, sender in senders.items():
        ran = bench.run([*sender, "Málaga", language])
        assert ran.returncode == 0, ran.stderr

    assert sorted(event.key for event in bench.wait_for("plain", 3)) == ["Málaga go", "Málaga python", "Málaga shell"]


@each_form
def test_a_dibs_consumer_receives_what_was_sent_to_a_queue_that_the_producer_declared(bench, go_programs, queue_type):
    for language in ("go", "python"):
        ran = bench.run([*client("send", language, go_programs, queue_type), language])
        assert ran.returncode == 0, ran.stderr

    bench.dibs_worker()

    assert sorted(event.key for event in bench.wait_for("plain", 2)) == ["go", "python"]


@each_form
@each_language
def test_a_tutorial_worker_receives_what_dibs_sends(bench, go_programs, language, queue_type):
    foreign = bench.foreign_worker(client("consume", language, go_programs, queue_type))
    bench.app.queue("task_queue")

    bench.app.send("task_queue", "Pune and Málaga")

    foreign.wait_for("finished Pune and Málaga")


@each_form
@each_language
def test_a_tutorial_worker_receives_what_waits_in_a_queue_that_dibs_declared(
    bench, go_programs, language, queue_type
):
    if queue_type:
        bench.app.queue("task_queue", type=queue_type)
        bench.app.send("task_queue", "early")
    else:
        command = [sys.executable, "-m", "dibs", "send", "task_queue", "early", "--url", bench.url]
        subprocess.run(command, check=True, timeout=60, capture_output=True)

    foreign = bench.foreign_worker(client("consume", language, go_programs, queue_type))

    foreign.wait_for("finished early")


def test_dibs_and_tutorial_workers_share_a_queue_and_each_message_is_done_once(
    bench: Bench, go_programs: Path
) -> None:
    bench.dibs_worker()
    foreign = bench.foreign_worker(client("consume", "python", go_programs))
    bench.app.queue("task_queue")
    texts = [f"message-{number:03}" for number in range(100)]

    for text in texts:
        bench.app.send("task_queue", text)

    bench.wait_for("plain", 1)
    foreign.wait_for("started")
    seen: list[str] = []

    def all_done() -> bool:
        theirs = [line.split()[-1] for line in foreign.log.splitlines() if "started" in line]
        seen[:] = sorted(theirs + [event.key for event in bench.recorded()])
        return len(seen) >= len(texts)

    until(all_done)
    assert seen == texts
