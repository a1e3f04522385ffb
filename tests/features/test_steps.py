"""Steps with real workers that are killed, stopped and cut off."""

import signal
import time
from collections import Counter

import pytest

from dibs import JobFailed
from tests.features.lost_workers import PORT
from tests.features.step_workers import stage_fixture  # noqa: F401
from tests.support.proxy import Proxy
from tests.support.streams import read
from tests.support.waiting import TIMEOUT, until

ON_SERVERS = pytest.mark.parametrize("shared_world", ["postgres", "rabbitmq"], indirect=True)
ON_SQLITE = pytest.mark.parametrize("shared_world", ["sqlite"], indirect=True)


def test_a_kill_repeats_only_the_call_under_way_and_a_stop_repeats_none(stage):
    tasks = ["plain", "awaiting", "own_loop", "threaded", "limited"]
    jobs = [stage.enqueue(task, "aab1c2d") for task in tasks]
    first = stage.start_worker()
    stage.await_call(tasks, "1")
    first.kill()

    second = stage.start_worker()
    stage.await_call(tasks, "1", 2)
    stage.tell("1")
    stage.await_call(tasks, "2")
    second.signal(signal.SIGTERM)
    until(lambda: "stopping" in second.log)
    stage.tell("2")
    assert second.wait() == 0
    assert (second.log.count("job handed over"), stage.calls()["plain d"]) == (5, 0)
    stage.start_worker()

    assert [job.result(TIMEOUT) for job in jobs] == ["aab1c2d"] * 5
    assert stage.calls() == Counter(f"{task} {letter}" for task in tasks for letter in "aab11c2d")
    assert ["".join(read(job)) for job in jobs] == ["aab1c2d"] * 5
    assert [(len(job.info().steps), job.info().attempt) for job in jobs] == [(7, 1)] * 5


@ON_SQLITE
@pytest.mark.parametrize(
    ("name", "slots", "task"),
    [("plain_app", 1, "plain"), ("plain_app", 1, "own_loop"), ("plain_app", 3, "plain"), ("app", 1, "blocking")],
)
def test_each_kind_of_slot_gets_its_answers_without_waiting_for_the_timeout(stage, name, slots, task):
    stage.start_worker(name=name, slots=slots)

    assert stage.enqueue(task, "a" * 30).result(TIMEOUT) == "a" * 30


@ON_SQLITE
def test_a_stop_does_not_hand_over_a_job_that_must_not_run_twice(stage):
    job, worker = stage.enqueue("brittle", "1a"), stage.start_worker()
    stage.await_call(["brittle"], "1")

    worker.signal(signal.SIGTERM)
    until(lambda: "stopping" in worker.log)
    stage.tell("1")

    assert (worker.wait(), job.result(TIMEOUT)) == (0, "1a")


@ON_SQLITE
def test_a_time_limit_and_a_cancel_interrupt_a_step_and_a_forked_child_has_none(stage):
    stage.start_worker()
    late, cancelled = stage.enqueue("hasty", "a1"), stage.enqueue("plain", "a1")
    stage.await_call(["plain"], "1")

    cancelled.cancel()

    with pytest.raises(JobFailed, match="time limit"):
        late.result(TIMEOUT)
    until(lambda: cancelled.status() == "cancelled")
    assert (len(cancelled.info().steps), stage.enqueue("forking").result(TIMEOUT)) == (1, 0)


def test_a_step_is_stored_when_it_returns(stage):
    job = stage.enqueue("checking")
    job.info()
    stage.start_worker()

    assert job.result(TIMEOUT) == list(range(1, 31))


def test_only_rabbitmq_refuses_the_step_of_a_private_job(stage, shared_world):
    job = stage.enqueue("private")
    stage.start_worker()

    until(lambda: job.status() in {"done", "dead"})

    assert job.status() == ("dead" if shared_world.name == "rabbitmq" else "done")


def test_each_saved_step_counts_as_progress_for_the_limit_on_crashes(stage):
    stage.start_worker(name="plain_app", slots=1)

    assert stage.enqueue("crashing", 4, "executor").result(2 * TIMEOUT) == "survived"
    with pytest.raises(JobFailed, match="Crash 3 of 3"):
        stage.enqueue("crashing", 0, "executor").result(2 * TIMEOUT)


def test_a_merged_call_discards_the_steps_of_a_job_whose_worker_has_died(stage):
    job, first = stage.enqueue("unique", "a1"), stage.start_worker()
    stage.await_call(["unique"], "1")
    stage.app.control.pause_task("unique")
    stage.start_worker()
    first.kill()
    until(lambda: any(run.outcome == "lost" for run in job.info().runs) or job.status() != "running")

    merged = time.time() * 1000
    until(lambda: stage.enqueue("unique", "a1").info().id == job.id)
    stage.tell("1")
    stage.app.control.resume_task("unique")

    assert (job.result(TIMEOUT), [each.started >= merged for each in job.info().steps]) == ("a1", [True, True])


@ON_SERVERS
def test_in_an_outage_a_step_returns_and_a_lost_run_starts_no_other(stage, shared_world):
    url = shared_world.url + ("?heartbeat=5" if shared_world.name == "rabbitmq" else "")
    with Proxy(int(PORT.search(url)[0])) as proxy:
        distant = stage.start_worker(PORT.sub(str(proxy.port), url))
        job = stage.enqueue("plain", "a1b")
        stage.await_call(["plain"], "1")

        proxy.refuse()
        proxy.cut()
        stage.start_worker()
        until(lambda: stage.calls()["plain 1"] == 2, within=4 * TIMEOUT)
        stage.tell("1")
        until(lambda: "job handed over" in distant.log, within=2 * TIMEOUT)
        proxy.accept()

        assert (job.result(TIMEOUT), read(job), len(job.info().steps)) == ("a1b", list("a1b"), 3)
        assert (stage.calls(), stage.calls("returned")["plain 1"]) == ({"plain a": 1, "plain 1": 2, "plain b": 1}, 2)
