"""Limited jobs in real workers keep the guarantees of plain jobs, and every end frees their key."""

from collections import Counter
from contextlib import closing

import pytest

from dibs import JobFailed
from tests.crash.gated_app import make_app
from tests.support.evidence import events
from tests.support.waiting import until
from tests.support.workers import Worker


@pytest.fixture
def app(shared_world):
    with closing(make_app(shared_world.url, getattr(shared_world, "namespace", ""))) as made:
        yield made


@pytest.fixture
def path(tmp_path):
    return tmp_path / "evidence.tsv"


@pytest.fixture
def start(app, tmp_path):
    env = {"DIBS_URL": app.url, "DIBS_TEST_NAMESPACE": app.namespace}
    return lambda *more: Worker("tests.crash.gated_app:app", "-p", "1", *more, directory=tmp_path / "logs", env=env)


def test_burst_workers_finish_all_waiting_jobs_within_the_limit(app, start, path):
    app.enqueue_many(app.tasks["two"].prepare(str(path), key) for key in "ab" * 100)

    with start("-c", "4", "--burst") as one, start("-c", "4", "--burst") as other:
        assert (one.wait(120), other.wait(120)) == (0, 0)

    running = Counter()
    for event in events(path):
        running[event.key] += 1 if event.kind == "start" else -1
        assert running[event.key] <= 2
    assert len(events(path, "end")) == 200


def test_a_cancel_a_time_limit_and_crashes_free_the_key(app, start, path):
    task = app.tasks["one"]
    cancelled = task.enqueue(str(path), "a", "hang")
    overdue = task.using(timeout=0.05).enqueue(str(path), "a", "hang")
    crashing = task.enqueue(str(path), "a", "crash")

    with start():
        until(lambda: events(path))
        cancelled.cancel()

        for job, reason in ((overdue, "failed"), (crashing, "crashed")):
            with pytest.raises(JobFailed) as raised:
                job.result(120)
            assert raised.value.reason == reason
        assert task.enqueue(str(path), "a").result(60) == "a"
        until(lambda: cancelled.status() == "cancelled")


def test_jobs_that_were_prefetched_behind_a_long_one_do_not_wait_for_their_rate_again(app, start, path):
    task = app.tasks["hourly"]
    app.enqueue_many(task.prepare(str(path), str(key), "linger" if key % 100 == 70 else "") for key in range(300))

    with start("-c", "1"):
        until(lambda: len(events(path, "end")) >= 300)

    assert sorted(int(event.key) for event in events(path, "start")) == list(range(300))


def test_a_job_that_was_prefetched_behind_a_long_one_gives_its_key_back(app, start, path):
    task = app.tasks["one"]
    short = [task.prepare(str(path), str(number)) for number in range(100)]
    app.enqueue_many([*short, task.prepare(str(path), "long", "hang"), task.prepare(str(path), "a")])

    with start("-c", "1", "-q", "default"), start("-q", "other"):
        until(lambda: "long" in [event.key for event in events(path)])

        assert task.using(queue="other").enqueue(str(path), "a").result(60) == "a"
