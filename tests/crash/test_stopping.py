"""How a worker ends: SIGTERM, grace, a second signal, a burst, a reload, an app that can't be imported."""

import math
import os
import signal
import time
from pathlib import Path

import pytest

from tests.crash.conftest import Stage, on_one_broker
from tests.support.waiting import job, until
from tests.support.workers import Worker
from tests.support.worlds_sqlite import SqliteWorld


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_running_job_may_finish(stage: Stage, number: signal.Signals) -> None:
    worker = stage.worker("-p", "1")
    stage.enqueue_gated("running")
    stage.enqueue("work", "waiting", 0.0)
    stage.wait_for("start", 1)

    worker.signal(number)
    until(lambda: "stopping" in worker.log)
    stage.open_gate()

    assert worker.wait() == 0
    assert [event.key for event in stage.events("end")] == ["running"]
    stage.worker("-p", "1")
    assert [event.key for event in stage.wait_for("end", 2)] == ["running", "waiting"]


@on_one_broker
def test_a_signal_to_all_processes_of_a_worker_is_no_crash(stage: Stage) -> None:
    worker = stage.worker("-p", "1")
    stage.enqueue_gated("running")
    stage.wait_for("start", 1)

    for pid in (*worker.executors, worker.pid):
        os.kill(pid, signal.SIGTERM)
    until(lambda: "stopping" in worker.log)
    stage.open_gate()

    assert worker.wait() == 0
    assert [event.key for event in stage.events("end")] == ["running"]


def test_a_stopping_worker_gives_back_those_that_were_to_run_alone(stage: Stage) -> None:
    stopping = stage.worker("-p", "1", "-c", "2", "--grace", "60")
    stage.enqueue_gated("a")
    stage.enqueue_gated("b")
    (start, _) = stage.wait_for("start", 2)

    stopping.signal(signal.SIGTERM)
    until(lambda: "stopping" in stopping.log)
    os.kill(start.pid, signal.SIGKILL)

    assert stopping.wait() == 0
    stage.open_gate()
    stage.worker("-p", "2")
    assert {event.key for event in stage.wait_for("end", 2)} == {"a", "b"}


def test_what_waits_to_run_alone_is_given_back_as_soon_as_the_worker_stops(stage: Stage) -> None:
    stopping = stage.worker("-p", "1", "-c", "2", "--grace", "60")
    stage.enqueue("work", "a", 60.0)
    stage.enqueue("work", "b", 60.0)
    (start, _) = stage.wait_for("start", 2)
    os.kill(start.pid, signal.SIGKILL)
    stage.wait_for("start", 3)

    stopping.signal(signal.SIGTERM)
    stage.worker("-p", "1")

    stage.wait_for("start", 4)
    assert stage.events("end") == []


def test_after_the_grace_the_rest_is_handed_back_at_no_cost(stage: Stage) -> None:
    worker = stage.worker("-p", "1", "--grace", "0.3")
    stage.enqueue_gated("long")
    stage.wait_for("start", 1)

    worker.signal(signal.SIGTERM)

    assert worker.wait() == 0
    assert "requeued unfinished" in worker.log
    assert stage.events("end") == []
    stage.open_gate()
    stage.worker("-p", "1")
    stage.wait_for("end", 1)
    assert len(stage.events("start")) == 2


def test_a_second_signal_hands_back_at_once(stage: Stage) -> None:
    worker = stage.worker("-p", "1", "--grace", "60")
    stage.enqueue("work", "long", 60.0)
    stage.wait_for("start", 1)

    worker.signal(signal.SIGTERM)
    until(lambda: "stopping" in worker.log)
    time.sleep(1)  # an earlier SIGTERM is the same request
    worker.signal(signal.SIGTERM)

    assert worker.wait() == 0
    assert "cause=a second signal" in worker.log
    assert "requeued unfinished" in worker.log


def test_a_stopping_worker_does_not_keep_what_others_could_do(stage: Stage) -> None:
    stopping = stage.worker("-p", "1", "-q", "left", "-q", "middle", "-q", "right", "--grace", "600")
    stage.enqueue_gated("long", queue="left")
    stage.wait_for("start", 1)
    stage.enqueue("work", "short-1", queue="middle")
    stage.enqueue("work", "short-2", queue="right")

    stopping.signal(signal.SIGTERM)
    stage.worker("-p", "1")

    stage.wait_for("end", 2)
    stage.open_gate()
    first, second, _ = stage.wait_for("end", 3)
    assert {first.key, second.key} == {"short-1", "short-2"}


def test_a_burst_ends_when_nothing_is_ready(stage: Stage) -> None:
    for number in range(30):
        stage.enqueue("work", str(number))

    worker = stage.start_worker("-p", "2", "--burst")

    assert worker.wait() == 0
    assert len(stage.events("end")) == 30


@on_one_broker
def test_coroutines_and_functions_run_side_by_side(stage: Stage) -> None:
    stage.worker("-p", "1", "-c", "4")

    for number in range(3):
        stage.enqueue("await_file", f"async-{number}", str(stage.directory / "gate"))
    stage.enqueue_gated("plain")

    stage.wait_for("start", 4)
    assert stage.events("end") == []
    stage.open_gate()
    assert len({event.pid for event in stage.wait_for("end", 4)}) == 1


def test_an_idle_worker_sleeps(stage: Stage) -> None:
    worker = stage.worker("-p", "1")
    stage.enqueue("work", "warm-up")
    stage.wait_for("end", 1)

    def switches_in_three_seconds():
        before = context_switches(worker)
        time.sleep(3.0)
        return context_switches(worker) - before

    # A poll at 10 Hz would be 30 a process. SQLite looks at its data version once a second; RabbitMQ's heartbeat
    # and its thread's timers wake some too. PostgreSQL is polled at 5 Hz for a minute, and each answer wakes too.
    most = 100 if stage.world.name == "postgres" else 25
    until(lambda: switches_in_three_seconds() < most)  # at first it still records the job


def context_switches(worker: Worker) -> int:
    """Return how often the threads of a worker's tree went to sleep since they began."""
    total = 0
    for pid in (worker.pid, *worker.executors):
        for status in Path(f"/proc/{pid}/task").glob("*/status"):
            line = next(line for line in status.read_text().splitlines() if line.startswith("voluntary"))
            total += int(line.split()[1])
    return total


@pytest.mark.parametrize("slots", ["1", "2"], ids=["main thread", "threads"])
@on_one_broker
def test_a_tasks_own_processes_end_as_elsewhere(stage: Stage, slots: str) -> None:
    stage.worker("-p", "1", "-c", slots, module="plain_tasks")

    stage.enqueue("share_out", "a", module="plain_tasks")

    assert [event.key for event in stage.wait_for("end", 1)] == ["a 0"]


def test_an_executor_that_can_not_be_replaced_is_tried_less_and_less_often(tmp_path: Path) -> None:
    world = SqliteWorld(tmp_path)
    (tmp_path / "shop.py").write_text(
        "import os, pathlib, time\nfrom dibs import Dibs, Message\n"
        f"app = Dibs({world.url!r})\n"
        "@app.consumer('plain')\n"
        "def take(message: Message) -> None: time.sleep(0.01)\n"
        "@app.on_start\n"
        "def look() -> None:\n"
        "    if pathlib.Path('down').exists(): raise OSError('no postgresql://shop:secret@db/shop')\n"
        "    pathlib.Path(f'started-{os.getpid()}').touch()\n"
    )

    with Worker("shop:app", "-p", "2", directory=tmp_path / "logs", env={}, cwd=tmp_path) as worker:
        worker.wait_ready()
        until(lambda: len(list(tmp_path.glob("started-*"))) == 2)  # a worker is ready with its first executor
        (tmp_path / "down").touch()
        began = time.monotonic()
        os.kill(worker.executors[0], signal.SIGKILL)
        until(lambda: "could not start" in worker.log)
        broker = world.open()
        broker.send([job("plain") for _ in range(200)])
        until(lambda: not any(info.ready for info in broker.queues()))

        assert worker.log.count("could not start") <= max(4, 2 + math.log2(time.monotonic() - began))
        assert "postgresql://shop:***@db/shop" in worker.log
        assert "secret" not in worker.log
    world.close()


def test_an_app_that_can_not_be_imported_is_told_once(tmp_path: Path) -> None:
    (tmp_path / "broken.py").write_text("raise RuntimeError('at import')\n")

    with Worker("broken:app", "-p", "3", directory=tmp_path / "logs", env={}, cwd=tmp_path) as worker:
        assert worker.wait() == 2

    assert worker.log.count("RuntimeError: at import") == 1


def test_reload_starts_anew_when_a_file_changes_and_waits_out_an_error(tmp_path: Path) -> None:
    world = SqliteWorld(tmp_path)
    source = tmp_path / "shop.py"
    code = (
        "import os\nfrom dibs import Dibs, Message\nfrom tests.support.evidence import record\n"
        f"app = Dibs({world.url!r})\n"
        "@app.consumer('plain')\n"
        f"def take(message: Message) -> None: record({str(tmp_path / 'log')!r}, 'VERSION', message.text)\n"
    )
    source.write_text(code.replace("VERSION", "one"))
    env = {"PYTHONPATH": str(Path(__file__).parent.parent.parent)}

    with Worker("shop:app", "-p", "1", "--reload", directory=tmp_path / "logs", env=env, cwd=tmp_path) as worker:
        worker.wait_ready()
        source.write_text("this is no Python\n")
        until(lambda: "SyntaxError" in worker.log)
        source.write_text(code.partition("@app")[0])
        until(lambda: "nothing to work on" in worker.log)
        source.write_text(code.replace("VERSION", "two") + "# longer\n")
        until(lambda: worker.log.count("worker ready") == 2)
        worker.signal(signal.SIGTERM)
        assert worker.wait() == 0
    world.close()
