"""Fair dispatch: no idle worker waits for what a busy one holds (P5)."""

import pytest

from tests.crash.conftest import Stage
from tests.support.waiting import until


@pytest.mark.parametrize("shape", ["two-workers", "one-worker"])
def test_uneven_jobs_are_shared_evenly(stage: Stage, shape: str) -> None:
    work, long_job = (stage.app.get_task(f"tests.crash.tasks.{name}") for name in ("work", "wait_for_file"))
    if shape == "one-worker":
        stage.worker("-p", "2")
    else:
        stage.worker("-p", "1")
        stage.worker("-p", "1")

    stage.app.enqueue_many(
        work.prepare(str(n), 0.001) if n % 2 else long_job.prepare(str(n), str(stage.directory / f"done-{n}"))
        for n in range(200)
    )

    # Long jobs end in pairs, so a stalled executor loses no turn. If one executor hoards, no pair comes about.
    for count in range(2, 101, 2):
        until(lambda count=count: len(started_long_jobs(stage)) == count)
        for key in started_long_jobs(stage):
            (stage.directory / f"done-{key}").touch()
    stage.wait_for("end", 200, within=60.0)
    assert most_hoarded(stage) == 0


def started_long_jobs(stage):
    return [event.key for event in stage.events("start") if int(event.key) % 2 == 0]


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
