"""The work queue on RabbitMQ from end to end, next to the server and a network away."""

from contextlib import ExitStack, closing

import pika
import pytest

from dibs import Dibs
from tests.crash.conftest import Stage
from tests.support.evidence import record
from tests.support.proxy import Proxy
from tests.support.waiting import until
from tests.support.worlds_rabbitmq import RabbitWorld


@pytest.fixture
def proxy(rabbit_node):
    with Proxy(rabbit_node.port) as made:
        yield made


@pytest.fixture
def stage(rabbit_node, proxy, tmp_path):
    with closing(RabbitWorld(rabbit_node)) as world, ExitStack() as stack:
        world.url = proxy.url()
        made = Stage(world, tmp_path, stack)
        stack.callback(made.app.close)
        yield made
        proxy.latency = 0.0


@pytest.mark.releases
@pytest.mark.parametrize("latency", [0.0, 0.03])
def test_every_message_is_done_although_a_worker_is_killed_and_the_server_restarts(stage, proxy, latency):
    proxy.latency = latency
    workers = [stage.start_worker("-p", "1", module="dots") for _ in range(3)]
    texts = {"Pune" + "." * dots for dots in range(1, 13)}
    stage.app.queue("task_queue", type="classic")
    for text in texts:
        stage.app.send("task_queue", text)
    starts = stage.wait_for("start", 3)
    assert {event.pid for event in starts} == {pid for worker in workers for pid in worker.executors}

    workers.pop().kill()
    stage.world.restart()
    record(stage.directory / "evidence.tsv", "go", "")

    until(lambda: {event.key for event in stage.events("end")} == texts)
    assert stage.app.broker.dead("task_queue", limit=1) == []
    assert not any("suspect" in worker.log or "Traceback" in worker.log for worker in workers)


def test_a_burst_runs_every_job_and_ends_although_the_server_is_slow(stage, proxy):
    queues = ["default", "left", "middle", "right"]
    for queue in queues:
        stage.enqueue("work", queue, 0.1, queue=queue)
    stage.app.broker.pause("right")
    proxy.latency = 0.08

    worker = stage.start_worker("--burst", "-p", "1")

    assert worker.wait(100) == 0
    assert sorted(event.key for event in stage.events("end")) == queues[:3]


def test_drain_runs_every_job_although_the_server_is_slow(stage, proxy):
    ran = []
    with closing(Dibs(proxy.url("?ledger=off"), namespace=stage.namespace)) as app:

        @app.consumer("events")
        def take(message):
            ran.append(message.text)
            proxy.latency = 0.15

        for text in "abc":
            app.send("events", text)

        app.drain()
        proxy.latency = 0.0

    assert ran == list("abc")


def test_a_type_is_a_task_name_only_where_it_can_be_one(stage):
    got = []
    with closing(Dibs(stage.world.url, namespace=stage.namespace, unknown_task_limit=0)) as app:
        for queue in ("events", "mixed"):
            app.consumer(queue)(lambda message: got.append(message.properties["type"]))
        app.task(name="known", queue="mixed")(lambda: got.append("the task"))
        app.drain()
        with stage.world.channel() as channel:
            channel.confirm_delivery()
            for queue, kind, sender in [
                ("events", "order.created", None),
                ("events", "known", None),
                ("events", "removed", "dibs"),
                ("mixed", "misspelt", None),
            ]:
                properties = pika.BasicProperties(type=kind, app_id=sender)
                channel.basic_publish("", f"{stage.namespace}.{queue}", b"{}", properties)

        app.drain()

        dead = [letter.message.task for queue in ("events", "mixed") for letter in app.broker.dead(queue, limit=9)]
    assert sorted(got) == ["order.created", "the task"]
    assert dead == ["removed", "misspelt"]
