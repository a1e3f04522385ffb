"""`unknown_task_limit` counts per task. Times are in seconds, and the limit is 100."""

import pytest
from msgspec.structs import replace

from dibs import Dead, Message, RetryIn
from dibs.execution.unknown_tasks import UnknownTasks


@pytest.fixture
def tasks():
    return UnknownTasks(100)


def is_buried(tasks, *, at, enqueued=1, since=None, task="old"):
    job = Message(id="1", queue="default", body=b"", task=task, enqueued=enqueued * 1000)
    retry = RetryIn(1, replace(job, unknown_since=(since or at) * 1000))
    return isinstance(tasks.judge(job, retry, at * 1000), Dead)


def test_the_waiting_jobs_of_a_task_share_one_period(tasks):
    assert [is_buried(tasks, at=at) for at in (500, 599, 600, 9000)] == [False, False, True, True]
    assert not is_buried(tasks, at=9000, task="other")


def test_a_later_job_gets_its_own_period(tasks):
    is_buried(tasks, at=500)

    assert not is_buried(tasks, at=9000, enqueued=9000)
    assert is_buried(tasks, at=9001)
    assert is_buried(tasks, at=9100, enqueued=9050)


def test_a_restarted_worker_continues_the_period(tasks):
    is_buried(tasks, at=590, since=500)

    assert is_buried(tasks, at=600)


def test_the_period_begins_when_no_worker_has_the_task(tasks):
    is_buried(tasks, at=10)
    tasks.set_known(frozenset({"old"}), 20_000)
    assert not is_buried(tasks, at=500)

    tasks.set_known(frozenset(), 550_000)

    assert not is_buried(tasks, at=560, since=500)
    assert [is_buried(tasks, at=at) for at in (649, 650)] == [False, True]
