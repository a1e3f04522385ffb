"""RabbitMQ broken in every way that we could think of, under real producers and workers: nothing is lost.

What a producer was told is stored is done in the end; else it got a clear error in time. The worker that was there
before goes on by itself, and says little meanwhile. Clusters are in `test_rabbit_cluster.py`.
"""

import contextlib
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from unittest import mock

import pytest

from dibs.errors import BrokerBusy, BrokerUnavailable, HandoverUncertain, LedgerUnavailable
from tests.crash.conftest import Stage
from tests.crash.outages import SLACK, TIMEOUT, Behind, assert_calm, assert_done, assert_told_in_time, done, operator
from tests.support.load import Load
from tests.support.proxy import Direction, Proxy
from tests.support.rabbit_node import Node
from tests.support.rabbit_releases import SYSTEM
from tests.support.waiting import receive_nothing, until
from tests.support.workers import ROOT, Worker


@pytest.fixture
def make_stage(tmp_path: Path) -> Iterator[Callable[[str], Stage]]:
    """Make a stage on the broker at a URL."""
    with ExitStack() as stack:

        def make(url: str) -> Stage:
            directory = tmp_path / f"stage{len(list(tmp_path.iterdir()))}"
            directory.mkdir()
            made = Stage(Behind(url), directory, stack)
            stack.callback(made.app.close)
            return made

        yield make


@pytest.fixture
def stage(make_stage: Callable[[str], Stage], rabbit_node: Node) -> Stage:
    """A stage on the test run's own RabbitMQ."""
    return make_stage(rabbit_node.url)


@pytest.fixture
def proxy(rabbit_node: Node) -> Iterator[Proxy]:
    """A proxy in front of the test run's own RabbitMQ."""
    with Proxy(rabbit_node.port) as made:
        yield made


def impatient(stage: Stage):
    """Shorten the producer's timeout for a block in which calls are expected to fail."""
    return mock.patch.object(stage.app.broker, "_timeout", TIMEOUT)


def run_cli(url: str, *arguments: str) -> subprocess.Popen[str]:
    """Start a `dibs` command."""
    return subprocess.Popen(
        [sys.executable, "-m", "dibs", *arguments, "--url", url],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        cwd=ROOT,
    )


def test_a_server_that_is_restarted_and_killed_under_load_loses_nothing(stage: Stage, rabbit_node: Node) -> None:
    workers = [stage.worker("-p", "1", "-c", "2"), stage.worker("-p", "1")]

    with impatient(stage), Load(stage.app) as load:
        load.go_on()
        # A program that starts waits 30 s for its server. The boot after a kill can take longer on a busy machine.
        with rabbit_node.stopped():
            late = stage.start_worker("-p", "1")
            command = run_cli(rabbit_node.url, "send", f"{stage.namespace}.plain", "hello")
            until(lambda: "No connection" in late.log)
        workers.append(late.wait_ready())
        said, _ = command.communicate(timeout=60)
        load.go_on()
        rabbit_node.kill()
        rabbit_node.start()
        load.go_on()

    assert_done(stage, load.stored)
    assert_told_in_time(load)
    for worker in workers:
        assert_calm(worker, outages=2)
    has_timed_out = "can't be reached" in said or "did not answer" in said  # before or after it has connected
    assert command.returncode == 0 or (command.returncode == 1 and has_timed_out)
    assert "Traceback" not in said


def test_a_connection_may_be_cut_at_any_moment(make_stage: Callable[[str], Stage], proxy: Proxy) -> None:
    stage = make_stage(proxy.url())
    worker = stage.worker("-p", "1", "-c", "4")

    proxy.cut("end")  # idle
    stage.enqueue("work", "after FIN")
    stage.wait_for("end", 1)
    proxy.cut("reset")
    stage.enqueue("work", "after RST")
    stage.wait_for("end", 2)

    work = stage.app.get_task("tests.crash.tasks.work")
    keys = {f"{number}{'.' * 1000}" for number in range(3000)}
    with ThreadPoolExecutor(1, thread_name_prefix="producer") as pool:  # in the middle of a batch
        passed = proxy.passed["to the server"]
        batch = pool.submit(stage.app.enqueue_many, [work.prepare(key) for key in keys])
        until(lambda: proxy.passed["to the server"] > passed + 1_000_000)
        proxy.cut()
        batch.result()
    assert_done(stage, keys)

    stage.enqueue("work", "long", 1.0)  # while a job runs
    until(lambda: "long" in {event.key for event in stage.events("start")})
    proxy.cut()
    assert_done(stage, {"long"})

    stage.enqueue_gated("acknowledged in vain")
    until(lambda: "acknowledged in vain" in {event.key for event in stage.events("start")})
    with proxy.silence("to the server"):
        stage.open_gate()
        until(lambda: "acknowledged in vain" in done(stage) and proxy.held["to the server"] > 0)
        proxy.cut()

    assert_calm(worker, outages=5)
    assert_all_gone(stage, worker, is_run_again=True)


def test_a_task_is_told_that_its_job_was_lost_and_that_it_came_back(
    make_stage: Callable[[str], Stage], proxy: Proxy
) -> None:
    stage = make_stage(proxy.url())
    stage.worker("-p", "1", module="plain_tasks")
    stage.enqueue("watch_hold", "a", module="plain_tasks")
    stage.wait_for("start", 1)

    proxy.refuse()
    proxy.cut()
    stage.wait_for("lost", 1)
    proxy.accept()

    stage.wait_for("end", 1)
    until(lambda: all(info.ready == 0 for info in stage.app.broker.queues()))
    assert len(stage.events("start")) == 1


@pytest.mark.parametrize("directions", [(), ("to the server",), ("to the client",)])
def test_packets_that_vanish_are_noticed_on_both_sides(
    make_stage: Callable[[str], Stage], proxy: Proxy, directions: tuple[Direction, ...]
) -> None:
    stage = make_stage(proxy.url("?heartbeat=1"))
    worker = stage.worker("-p", "1")
    stage.enqueue("work", "before")
    stage.enqueue("work", "long", 1.0)
    stage.wait_for("start", 2)

    with proxy.silence(*directions):
        began = time.monotonic()
        with impatient(stage), pytest.raises((HandoverUncertain, BrokerUnavailable)):
            stage.enqueue("work", "never answered for")
        assert time.monotonic() - began < TIMEOUT + SLACK
        until(lambda: "No connection" in worker.log)
    stage.enqueue("work", "after")

    assert_done(stage, {"before", "long", "after"})
    assert_calm(worker)
    assert_all_gone(stage, worker, is_run_again=True)


def test_nothing_hangs_at_its_end_while_packets_vanish(make_stage: Callable[[str], Stage], proxy: Proxy) -> None:
    stage = make_stage(proxy.url())
    worker = stage.worker("-p", "1", "--grace", "0")
    stage.enqueue("work", "held", 60.0)
    stage.wait_for("start", 1)
    producer = subprocess.Popen(
        [sys.executable, "-c", _PRODUCER, proxy.url()], stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=ROOT
    )
    with producer:
        assert producer.stdout is not None
        assert producer.stdout.readline() == b"sent\n"

        with proxy.silence():
            worker.signal(signal.SIGTERM)
            producer.communicate(b"end\n", timeout=30)
            assert worker.wait() == 0

    assert producer.returncode == 0
    assert "Traceback" not in worker.log


_PRODUCER = """
import sys
from dibs import Dibs
app = Dibs(sys.argv[1])
app.queue("producers")
app.send("producers", "x")
print("sent", flush=True)
sys.stdin.readline()
"""


@pytest.mark.parametrize("short_of", ["memory", "disk"])
def test_an_alarm_holds_up_producers_and_outcomes_and_nothing_else(
    stage: Stage, rabbit_node: Node, short_of: str
) -> None:
    worker = stage.worker("-p", "1")
    slow = {f"slow {number}" for number in range(20)}
    stage.enqueue_gated("slow 0")
    stage.wait_for("start", 1)
    for key in sorted(slow - {"slow 0"}):
        stage.enqueue("work", key, 0.1)
    stage.enqueue("fail_once", "retried")
    last = stage.enqueue("bury", "buried")
    until(lambda: stage.status(last) is not None)  # a late write to the ledger would meet the alarm first

    with alarm(rabbit_node, short_of):
        # The server reports an alarm only after a publish.
        with impatient(stage), pytest.raises(HandoverUncertain, match=short_of) as first:
            stage.enqueue("work", "first")
        with impatient(stage), pytest.raises(BrokerBusy, match=short_of):
            stage.enqueue("work", "second")
        stage.open_gate()
        until(lambda: slow <= done(stage) and "buried" in {event.key for event in stage.events("start")})
        assert "retried" not in done(stage)

    assert len(first.value.ids) == 1
    stage.enqueue("work", "third")
    assert_done(stage, {"first", "third", "retried"})
    assert_calm(worker)
    assert_all_gone(stage, worker, dead_letters=1)


@pytest.mark.parametrize(("grace", "signals"), [(60.0, 2), (1.0, 1)], ids=["a second signal", "the grace"])
def test_an_alarm_does_not_keep_a_worker_from_its_end(
    stage: Stage, rabbit_node: Node, grace: float, signals: int
) -> None:
    worker = stage.worker("-p", "1", "--grace", str(grace))
    release = stage.directory / "release"
    stage.enqueue("fail_behind_file", "held up", str(release))
    stage.wait_for("start", 1)

    with rabbit_node.alarm():
        with impatient(stage), pytest.raises((HandoverUncertain, BrokerBusy)):
            stage.enqueue("work", "shows that there is an alarm")
        release.touch()
        until(lambda: "job will be tried again" in worker.log)
        began = time.monotonic()
        worker.signal(signal.SIGTERM)
        until(lambda: "stopping" in worker.log)
        for _ in range(signals - 1):
            worker.signal(signal.SIGINT)
        assert worker.wait() == 0
        assert time.monotonic() - began < 25.0  # less than the worker's handover timeout
    assert "their jobs run again" in worker.log

    stage.worker("-p", "1")
    until(lambda: "held up" in done(stage))


@contextlib.contextmanager
def alarm(node: Node, short_of: str) -> Iterator[None]:
    """Have an alarm for a while."""
    if short_of == "memory":
        with node.alarm():
            yield
        return
    # Raised directly: a disk limit has no effect on a server that runs in a chroot.
    node.eval("rabbit_alarm:set_alarm({{resource_limit, disk, node()}, []}).")
    try:
        until(lambda: "disk" in node.eval("rabbit_alarm:get_alarms()."))
        yield
    finally:
        node.eval("rabbit_alarm:clear_alarm({resource_limit, disk, node()}).")


def test_what_an_operator_deletes_is_made_again(stage: Stage, rabbit_node: Node) -> None:
    worker = stage.worker("-p", "1", "-c", "2")
    queue = f"{stage.namespace}.default"
    stage.enqueue("work", "running", 1.5)
    stage.wait_for("start", 1)
    work = stage.app.get_task("tests.crash.tasks.work")
    work.using(delay=5.0).enqueue("delayed")

    with operator(rabbit_node) as channel:
        channel.queue_delete(queue)
        until(lambda: "A queue was deleted while it was consumed from" in worker.log)
        stage.enqueue("work", "after the queue")
        assert_done(stage, {"running", "after the queue", "delayed"})

        channel.queue_delete(f"{queue}.dead")
        stage.enqueue("bury", "after the dead letters")
        until(lambda: dead(stage) == 1)

        channel.exchange_delete(f"{stage.namespace}.dibs")
        stage.enqueue("fail_once", "after the exchange")  # the worker publishes, too
        assert_done(stage, {"after the exchange"})

        for level in ("exchange", "queue"):
            getattr(channel, f"{level}_delete")(f"{stage.namespace}.dibs.delay.01")
            work.using(delay=0.3).enqueue(f"after the level's {level}")
            assert_done(stage, {f"after the level's {level}"})

    assert "closed a consumer's channel" not in worker.log
    assert_calm(worker)
    assert_all_gone(stage, worker, dead_letters=1)


def dead(stage: Stage) -> int:
    """Return how many dead letters the queue of the tasks has."""
    return {info.name: info.dead for info in stage.app.broker.queues()}["default"]


def assert_all_gone(stage: Stage, worker: Worker, *, dead_letters: int = 0, is_run_again: bool = False) -> None:
    """Assert that nothing is left to do: each job was acknowledged, if not after its first run."""
    worker.signal(signal.SIGTERM)
    assert worker.wait() == 0
    if is_run_again:
        assert stage.start_worker("--burst", "-p", "1").wait() == 0
    consumer = stage.app.broker.consume(["default"], limit=1)
    assert receive_nothing(consumer)
    consumer.close()
    assert dead(stage) == dead_letters


@pytest.mark.rabbitmq
def test_a_server_without_streams_does_all_but_the_ledger_and_a_worker_says_so_once(
    make_stage: Callable[[str], Stage], tmp_path: Path
) -> None:
    node = Node(tmp_path / "node", release=SYSTEM, has_streams=False)
    node.start()
    with contextlib.ExitStack() as stack:
        stack.callback(node.kill)
        stage = make_stage(node.url)
        worker = stage.worker("-p", "1")
        keys = {str(number) for number in range(50)}

        first = stage.app.get_task("tests.crash.tasks.work").enqueue("0")
        for key in keys - {"0"}:
            stage.enqueue("work", key)

        until(lambda: done(stage) == keys)
        with pytest.raises(LedgerUnavailable, match="feature flag"):  # it had no queue for replies when it was sent
            first.result(timeout=20)
        with pytest.raises(LedgerUnavailable, match=r"dibs\.ledger"):
            stage.app.job(first.id).result(timeout=20)
        assert worker.log.count("ignores pauses") == 1
        assert worker.log.count("No connection to RabbitMQ") <= 2  # each of its connections pays once for asking
