"""Each feature once, with a real worker on each broker. Its details are tested without a worker, or on one broker."""

from contextlib import ExitStack, closing

import pytest

from dibs import Every, JobFailed, ResultCancelled
from tests.features.tasks import NEVER, make_app
from tests.support.waiting import TIMEOUT, until
from tests.support.workers import Worker


@pytest.fixture
def app(shared_world):
    with closing(make_app(shared_world.url, getattr(shared_world, "namespace", ""))) as app:
        yield app


@pytest.fixture
def starts(tmp_path):
    (tmp_path / "starts").touch()
    return lambda: (tmp_path / "starts").read_text().split()


@pytest.fixture
def start_worker(app, shared_world, tmp_path):
    command = ["tests.features.tasks:app", "--url", shared_world.url, "-p", "1"]
    env = {"DIBS_TEST_NAMESPACE": app.namespace, "DIBS_TEST_LOG": str(tmp_path / "starts")}
    with ExitStack() as stack:
        yield lambda *options: stack.enter_context(Worker(*command, *options, directory=tmp_path / "logs", env=env))


def test_a_failing_job_is_retried_buried_and_replayed_by_its_tag(app, start_worker, starts):
    job = app.tasks["flaky"].using(tags={"shop": "7"}).enqueue("a", failures=2)
    start_worker()
    until(app.control.dead)
    assert starts() == ["a", "a"]

    assert app.control.replay(tags={"shop": "7"}) == 1

    until(lambda: job.status() == "done")
    assert job.result(TIMEOUT) == "a"


def test_a_delayed_job_starts_only_when_it_is_due(app, start_worker, starts):
    app.tasks["note"].using(delay=NEVER).enqueue("never")
    soon = app.tasks["note"].using(delay=0.1).enqueue("soon")

    start_worker()

    soon.result(TIMEOUT)
    assert starts() == ["soon"]


def test_a_higher_priority_starts_first_where_the_broker_has_priorities(app, shared_world, start_worker, starts):
    jobs = [app.tasks["note"].using(priority=priority).enqueue(str(priority)) for priority in (0, 9)]

    start_worker()

    assert [job.result(TIMEOUT) for job in jobs] == [1, 1]
    assert starts() == (["9", "0"] if shared_world.priorities > 1 else ["0", "9"])


def test_a_snooze_costs_no_attempt(app, start_worker, starts):
    start_worker()

    assert app.tasks["snoozing"].enqueue().result(TIMEOUT) == 1
    assert len(starts()) == 2


def test_a_running_job_shows_its_progress_and_can_be_cancelled(app, start_worker):
    job = app.tasks["endless"].enqueue()
    start_worker()
    until(lambda: job.info().progress)

    job.cancel()

    with pytest.raises(ResultCancelled):
        job.result(TIMEOUT)


def test_a_time_limit_ends_a_job(app, start_worker):
    start_worker()

    with pytest.raises(JobFailed, match="JobTimeout"):
        app.tasks["timed"].enqueue().result(TIMEOUT)


def test_a_paused_queue_keeps_its_job_until_it_is_resumed(app, start_worker, starts):
    job = app.tasks["note"].enqueue("a")
    app.control.pause("default")
    assert start_worker("--burst").wait() == 0
    assert starts() == []

    app.control.resume("default")
    start_worker()

    assert job.result(TIMEOUT) == 1


def test_a_unique_call_is_merged_into_the_running_job(app, start_worker):
    running = app.tasks["unique"].enqueue()
    start_worker("-c", "2")
    until(lambda: running.info().progress)

    merged = app.tasks["unique"].enqueue()

    until(lambda: merged.info().progress)
    assert merged.info().id == running.id


def test_debounced_calls_run_once_with_the_last_arguments(app, start_worker, starts):
    start_worker()
    first = app.tasks["debounced"].enqueue("first")

    app.tasks["debounced"].using(debounce=0).enqueue("last")

    first.result(TIMEOUT)
    assert starts() == ["last"]


def test_a_rate_holds_back_only_the_jobs_of_its_key(app, start_worker, starts):
    app.enqueue_many([app.tasks["rated"].prepare("a", "a") for _ in range(4)])
    start_worker()
    until(lambda: len(starts()) >= 2)

    app.tasks["rated"].enqueue("b", "b").result(TIMEOUT)

    assert starts() == ["a", "a", "b"]


def test_a_worker_skips_an_excluded_queue_and_exits_when_only_blocked_jobs_are_left(app, start_worker, starts):
    app.enqueue_many([app.tasks["rated"].prepare("a", "a") for _ in range(3)])
    excluded = app.tasks["note"].using(queue="video").enqueue("video")

    assert start_worker("--exclude-queue", "video", "--max-idle", "0.1").wait() == 0

    assert starts() == ["a", "a"]
    assert excluded.status() == "ready"


def test_an_ordered_job_waits_for_the_retry_before_it(app, start_worker, starts):
    app.tasks["ordered"].enqueue("a", failures=1)
    last = app.tasks["ordered"].enqueue("b")

    start_worker("-c", "2")

    last.result(TIMEOUT)
    assert starts() == ["a", "a", "b"]


def test_a_small_customer_does_not_wait_for_a_large_one(app, start_worker, starts):
    app.enqueue_many([app.tasks["fair"].prepare(key, key) for key in ["large"] * 30 + ["small"]])

    start_worker()

    until(lambda: len(starts()) == 31)
    assert starts()[-1] == "large"


def test_a_flow_fans_out_and_joins_while_its_executor_is_recycled(app, start_worker):
    start_worker("--max-jobs", "3")

    job = app.tasks["join"].enqueue(app.tasks["split"].prepare("abc").output)

    assert job.result(TIMEOUT) == "a-b-c"


def test_a_schedule_enqueues_its_job(app, start_worker, starts):
    app.schedules.put("often", Every(seconds=1), app.tasks["note"].prepare("tick"))

    start_worker()

    until(starts)
    assert set(starts()) == {"tick"}
