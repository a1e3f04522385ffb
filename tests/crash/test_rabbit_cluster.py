"""A cluster of three nodes that are killed under load: others take over, and nothing is lost (P1, P2)."""

import re
from collections.abc import Iterator
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

import pytest

from dibs import Dead, Done
from dibs.brokers import connect
from dibs.brokers.rabbitmq.queues.batch import batch_of
from dibs.brokers.rabbitmq.queues.consumer import checkpoints
from dibs.errors import BrokerError
from dibs.model.keys import Keys, with_keys
from dibs.tools.chaos.tasks import NAMESPACE, SYNC
from dibs.tools.doctor.diagnosis import diagnose
from tests.brokers.rabbitmq.checkpointing import WARNING, new_job, store, take
from tests.conformance.saving import hand_over, save, saved, values
from tests.crash.conftest import Stage
from tests.crash.node_keeper import gate_leader, kill_options
from tests.crash.outages import Behind, are_done, assert_calm, assert_done, assert_told_in_time, operator
from tests.support.chaos_runs import FLOWS, LIMITS, assert_flows_held, assert_limits_held, chaos
from tests.support.load import Load
from tests.support.rabbit_cluster import Cluster
from tests.support.rabbit_releases import RELEASE
from tests.support.waiting import job, receive, receive_nothing, until
from tests.tools.doctor.looking import look

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three nodes."""
    with Cluster(tmp_path_factory.mktemp("cluster")) as made:
        yield made


@pytest.fixture
def stage(cluster: Cluster, tmp_path: Path, handover_timeout: float) -> Iterator[Stage]:
    """A stage whose URL names all three."""
    cluster.start()
    with ExitStack() as stack:
        made = Stage(Behind(cluster.url), tmp_path, stack, handover_timeout=handover_timeout)
        yield made
        made.app.close()


@pytest.mark.timeout(600)
@pytest.mark.parametrize("handover_timeout", [3.0])
def test_nodes_of_a_cluster_may_be_killed_under_load(stage, cluster, record_property):
    worker = stage.worker("-p", "1", "-c", "2")

    with Load(stage.app) as load:
        load.go_on()
        cluster.declare_last()
        first = cluster.connected("dibs consumer")
        first.kill()
        load.go_on()
        first.start()
        second = cluster.leader(f"{stage.namespace}.default")
        second.kill()
        load.go_on()
        is_told = len(load.errors)
        next(node for node in cluster.nodes if node.is_running).kill()  # the last one may not go on alone
        until(lambda: len(load.errors) > is_told)
        cluster.start()
        load.go_on()
    if not are_done(stage, load.stored, within=30.0):
        for node in cluster.stalled():
            record_property("server_fault", f"{node.name} stalled after the loss of the majority and was restarted")
            node.restart()  # as docs/reference/rabbitmq.md advises

    assert_done(stage, load.stored)
    assert_told_in_time(load)
    assert_calm(worker, outages=5)


@pytest.mark.timeout(600)
def test_limits_and_unique_keys_hold_if_the_node_that_leads_the_gate_is_killed(cluster, tmp_path):
    cluster.start()

    with kill_options(cluster.url, lambda: gate_leader(cluster), tmp_path) as options:
        report = chaos(*options, *LIMITS, "--seconds", "15", directory=tmp_path)

    assert_limits_held(report)
    assert report["faults"].keys() >= {"owner", "broker"}


@pytest.mark.timeout(600)
def test_flows_end_rightly_if_the_leader_and_its_node_are_killed(cluster, tmp_path):
    cluster.start()
    # The node may die while the operator reads dead letters through it. See the next test.
    free_letters = partial(cluster.restart_leader, f"{NAMESPACE}.{SYNC}.dead")

    with kill_options(cluster.url, lambda: gate_leader(cluster), tmp_path, after_start=free_letters) as options:
        report = chaos(*options, *FLOWS, directory=tmp_path)

    assert_flows_held(report)
    assert report["faults"].keys() >= {"owner", "broker"}


@pytest.mark.parametrize("handover_timeout", [60.0])
def test_messages_that_a_killed_node_leaves_held_return_when_the_queues_leader_restarts(stage, cluster):
    """The server's fault and its remedy, as docs/reference/rabbitmq.md describes them."""
    with ExitStack() as stack:
        doomed, leading = (
            stack.enter_context(closing(connect(node.url, namespace=stage.namespace))) for node in cluster.nodes[:2]
        )
        leading.send([job("q"), job("q"), held := job("q")])
        consumer = doomed.consume(["q"], limit=3)
        *failed, _ = receive(consumer, 3)
        consumer.settle([(each, Dead("failed", "ValueError")) for each in failed])
        until(lambda: len(leading.dead("q", limit=9)) == 2)
        leading.pause("q")  # the worker cancels its consumer, and keeps the job
        until(lambda: f"{stage.namespace}.q" not in cluster.nodes[1].ctl("list_consumers", "queue_name").split())
        letters = doomed.each_dead("q")
        next(letters)
        cluster.declare_last()

        cluster.nodes[0].kill()
        cluster.start()
        letters.close()
        consumer.close()
        leading.resume("q")
        successor = leading.consume(["q"], limit=1)
        if RELEASE.version < (4, 3):
            assert receive_nothing(successor, within=2)
            assert leading.dead("q", limit=9) == []
            for queue in ("q", "q.dead"):
                cluster.restart_leader(f"{stage.namespace}.{queue}")

        assert [each.message.id for each in receive(successor, 1, within=90)] == [held.id]
        until(lambda: len(leading.dead("q", limit=9)) == 2)


@pytest.mark.releases
@pytest.mark.parametrize("handover_timeout", [60.0])
def test_queues_on_a_dead_node_do_not_stop_the_others(stage, cluster, caplog):
    doomed = cluster.nodes[2]
    bad = {"plain": {}, "left": {"x-queue-type": "quorum", "x-quorum-initial-group-size": 1}, "default.dead": {}}
    with operator(doomed) as channel:
        for queue, arguments in bad.items():
            channel.queue_declare(f"{stage.namespace}.{queue}", durable=True, arguments=arguments)
    # Through the doomed node, so that it also leads the healthy queues and the streams.
    with closing(connect(doomed.url, namespace=stage.namespace)) as first:
        first.declare(stage.app.declared())
        first.resume("default")
    cluster.declare_last()

    doomed.kill()
    worker = stage.worker("-p", "1")
    stage.enqueue("work", "first")
    broker = stage.app.broker
    for queue in ("plain", "left"):
        with pytest.raises(BrokerError):
            broker._producer().publish(batch_of([job(queue, b"early")], broker._names), timeout=2.0)
    stage.enqueue("work", "second")
    stage.app.get_task("tests.crash.tasks.work").using(delay=0.2).enqueue("delayed")

    assert_done(stage, {"first", "second", "delayed"})
    assert "unavailable. queue=plain" in caplog.text
    assert {"default", "plain"} & {info.name for info in stage.app.broker.queues()} == {"default"}
    until(lambda: {"plain", "left"} <= set(re.findall(r"unavailable.*? queue=(\w+)", worker.log)))
    findings = diagnose(look(cluster.url, stage.app.declared(), namespace=stage.namespace))
    named = {finding.what.split("'")[1] for finding in findings if finding.name == "queue-unavailable"}
    assert {f"{stage.namespace}.{queue}" for queue in bad} <= named
    assert f"{stage.namespace}.default" not in named

    cluster.start()
    stage.app.send("plain", "back")
    stage.enqueue("work", "back", queue="left")

    assert_done(stage, {"back"})
    until(lambda: "back" in {event.key for event in stage.events("plain")})


@pytest.mark.parametrize("handover_timeout", [60.0])
def test_keys_pass_to_other_workers_when_the_node_of_the_gates_leader_is_killed(stage, cluster):
    jobs = [with_keys(job("q"), Keys(limit="api", by=key)) for key in "abb"]
    with ExitStack() as stack:
        doomed, surviving = (
            stack.enter_context(closing(connect(node.url, namespace=stage.namespace))) for node in cluster.nodes[:2]
        )
        doomed.send(jobs)  # so that this node also leads the gate's queues
        assert receive(doomed.consume(["q"], limit=1), 1)
        consumer = surviving.consume(["q"], limit=3)
        (running,) = receive(consumer, 1)
        cluster.declare_last()

        cluster.nodes[0].kill()

        assert [each.message.id for each in receive(consumer, 1, within=180)] == [jobs[0].id]
        assert receive_nothing(consumer)
        consumer.settle([(running, Done())])
        assert [each.message.id for each in receive(consumer, 1)] == [jobs[2].id]


@pytest.mark.parametrize("handover_timeout", [60.0])
def test_a_job_whose_checkpoints_are_on_a_dead_node_falls_back_to_its_header(stage, cluster, caplog, monkeypatch):
    monkeypatch.setattr(checkpoints, "FIRST_WRITE", 0.0)
    with ExitStack() as stack:
        surviving, doomed = (
            stack.enter_context(closing(connect(node.url, namespace=stage.namespace))) for node in cluster.nodes[:2]
        )
        surviving.send([new_job()])
        surviving.resume("a")  # so that this node also leads the streams
        consumer, delivery = take(doomed)
        hand_over(consumer, saved(delivery, last=1))
        store(consumer, receive(consumer, 1)[0], last=2)
        cluster.declare_last()

        cluster.nodes[1].kill()

        consumer = surviving.consume(["a"], limit=1)
        (again,) = receive(consumer, 1, within=180)
        assert values(again.message) == {"last": 1}
        hand_over(consumer, save(consumer, again, last=3))
        assert values(receive(consumer, 1)[0].message) == {"last": 3}
    assert caplog.text.count(WARNING) == 1
