"""Fair dispatch: no idle worker waits for what a busy one holds (P5)."""

from __future__ import annotations

import pytest

from tests.crash.conftest import Stage


@pytest.mark.parametrize("shape", ["two-workers", "one-worker"])
def test_uneven_jobs_are_done_in_nearly_the_ideal_time(stage: Stage, shape: str) -> None:
    task = stage.app.get_task("tests.crash.tasks.work")
    if shape == "one-worker":
        stage.worker("-p", "2")
    else:
        stage.worker("-p", "1")
        stage.worker("-p", "1")

    stage.app.enqueue_many([task.prepare(str(n), 0.2 if n % 2 == 0 else 0.001) for n in range(200)])

    stage.wait_for("end", 200, within=60.0)
    # 51 long jobs on one side and 49 on the other make a makespan of 1.02 times the ideal; 53 and 47 of 1.06.
    assert most_hoarded(stage) <= 2


def most_hoarded(stage: Stage) -> int:
    """Return by how many long jobs the busier executor outdid the other."""
    long_jobs = [event.pid for event in stage.events("end") if int(event.key) % 2 == 0]
    counts = [long_jobs.count(pid) for pid in set(long_jobs)]
    return max(counts) - min(counts)


def test_long_jobs_hold_no_short_ones_up(stage: Stage) -> None:
    done = stage.directory / "done"
    work, long_job = (stage.app.get_task(f"tests.crash.tasks.{name}") for name in ("work", "wait_for_file"))
    prepared = [work.prepare(f"short-{n}") for n in range(400)]
    for n, place in enumerate((50, 150, 250, 350)):
        prepared.insert(place, long_job.prepare(f"long-{n}", str(done)))
    stage.worker("-p", "4", "-c", "1")
    stage.worker("-p", "1")

    stage.app.enqueue_many(prepared)

    # Four slots are taken by the long ones, which end when told; the fifth does all the short ones.
    ends = stage.wait_for("end", 400)
    assert all(event.key.startswith("short") for event in ends)
    done.touch()
    stage.wait_for("end", 404)


def test_a_full_worker_on_three_queues_holds_nothing_up(stage: Stage) -> None:
    done = stage.directory / "done"
    stage.worker("-p", "1", "-c", "1", "-q", "left", "-q", "middle", "-q", "right")
    stage.enqueue("wait_for_file", "long", str(done), queue="left")
    stage.wait_for("start", 1)
    for number in range(60):
        stage.enqueue("work", f"short-{number}", queue=("left", "middle", "right")[number % 3])

    stage.worker("-p", "1", "-q", "left", "-q", "middle", "-q", "right")

    stage.wait_for("end", 60)
    done.touch()
    assert stage.wait_for("end", 61)[-1].key == "long"
