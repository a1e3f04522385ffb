"""Large arguments and results with real workers."""

import re
from pathlib import Path

import pytest

from tests.features.large_workers import stage_fixture  # noqa: F401
from tests.support.waiting import TIMEOUT, until

MB = 1_000_000


def peak_bytes(worker):
    return int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{worker.pid}/status").read_text())[1]) * 1024


@pytest.mark.parametrize(
    ("short", "large"), [("touch", "convert"), ("touch", "private"), ("limited_touch", "limited")]
)
def test_a_worker_does_not_load_the_large_jobs_behind_short_ones(stage, short, large):
    tasks, document = stage.app.tasks, "x" * 3 * MB
    stage.tell("go")
    worker = stage.start_worker("-p", "1")
    stage.app.control.pause("default")
    stage.app.enqueue_many([tasks[short].prepare() for _ in range(300)])
    jobs = [tasks[large].enqueue(str(number), document) for number in range(30)]
    if large == "limited":  # RabbitMQ's leader holds the waiting jobs with keys, so it must have read them all
        last = tasks[short].enqueue()
        last.cancel()
        until(lambda: last.status() == "cancelled")
    before = peak_bytes(worker)

    stage.app.control.resume("default")
    until(lambda: len(stage.seen()) == 30)

    assert peak_bytes(worker) - before < 60 * MB
    assert sorted(map(int, stage.seen())) == list(range(30))
    until(lambda: all(job.status() == "done" for job in jobs))


def test_every_free_slot_gets_a_large_job(stage):
    jobs = [stage.tasks.convert.enqueue(str(number), "x" * 3 * MB) for number in range(8)]

    stage.start_worker("-p", "1", "-c", "8")
    until(lambda: len(stage.seen()) == 8)
    stage.tell("go")

    assert [job.result(TIMEOUT) for job in jobs] == [3 * MB] * 8


def test_chains_that_end_together_pass_ten_megabytes_each(stage):
    calls = [stage.tasks.embed.prepare(10 * MB) for _ in range(3)]
    jobs = stage.app.enqueue_many([stage.tasks.measure.prepare(call.output) for call in calls])

    stage.start_worker("-p", "1", "-c", "3")

    assert [job.result(TIMEOUT) for job in jobs] == [10 * MB] * 3
    assert [len(stage.app.job(call.id).result(TIMEOUT)) for call in calls] == [10 * MB] * 3
