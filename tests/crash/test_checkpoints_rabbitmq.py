"""A job that has run for five seconds continues after `kill -9` of its worker."""

import pytest

from tests.crash import checkpoint_tasks
from tests.support.rabbitmq.checkpoint_queues import find_queues, peek
from tests.support.waiting import until

pytestmark = pytest.mark.parametrize("shared_world", ["rabbitmq"], indirect=True)


@pytest.mark.parametrize("is_in_flow", [False, True])
def test_a_killed_job_continues_from_the_value_in_its_queue(stage, rabbit_node, is_in_flow):
    first = stage.worker("-p", "1", module="checkpoint_tasks")
    task, gate = checkpoint_tasks.declare(stage.app)["plain"].using(queue="left"), stage.directory / "gate"
    after = {"after": [task.prepare(str(stage.directory))]} if is_in_flow else {}  # that job ends at once
    job = task.using(**after).enqueue(str(gate))
    until(lambda: find_queues(stage, rabbit_node))
    (queue,) = find_queues(stage, rabbit_node)
    stage.worker("-p", "1", module="checkpoint_tasks")
    peeked = []
    until(lambda: peeked.append(peek(stage, queue)) or peeked[-1])

    first.kill()

    until(lambda: len({event.pid for event in stage.events("item")}) == 2)
    gate.touch()
    job.result(timeout=60)
    items = [int(event.key) for event in stage.events("item")]
    assert set(items) == set(range(1, max(items) + 1))
    assert items.count(peeked[-1]) == 1
    until(lambda: not find_queues(stage, rabbit_node))
