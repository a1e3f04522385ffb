"""Flows in a file that the released version shares. It ends, replays and deletes members without telling the flow."""

from contextlib import closing

import pytest

from dibs import Dibs
from tests.compat.versions import Version
from tests.conformance.flowing import Mill

OLD_APP = """
import dibs
app = dibs.Dibs()

@app.task(name="number")
def number(value: int) -> int:
    if value < 0:
        raise dibs.Bury("negative")
    return 100 * value

@app.task(name="total")
def total(values: list[int]) -> int:
    return -sum(values)

app.task(name="spread", queue="late")(lambda: "ran again")
"""


@pytest.fixture
def mill(tmp_path):
    with closing(Dibs(f"sqlite:///{tmp_path}/dibs.db")) as app:
        yield Mill(app)


@pytest.fixture
def old(mill, tmp_path):
    (tmp_path / "released.py").write_text(OLD_APP)
    variables = {"DIBS_URL": mill.app.url, "DIBS_APP": "released:app", "PYTHONPATH": str(tmp_path)}
    return Version("old", tmp_path, variables, "0.2.0")


def burst(old):
    old.dibs("worker", "released:app", "-p", "1", "--burst")


def test_an_old_worker_runs_members_and_leaves_pending_jobs_alone(mill, old):
    job = mill.total.enqueue([mill.number.using(keep=0).prepare(value).output for value in (1, 2)])
    bad = mill.number.prepare(-1)
    stalled = mill.total.enqueue([bad.output])

    burst(old)

    assert (job.status(), stalled.status(), mill.runs) == ("pending", "pending", [])
    assert mill.result(job) == 300
    assert "negative" in mill.has("dead", stalled).error

    old.dibs("dead", "replay", bad.id, "--yes")

    assert mill.result(stalled) == -1


def test_an_old_worker_runs_a_released_job_but_never_repeats_a_fan_out(mill, old):
    @mill.app.task(name="spread", queue="late")
    def spread() -> int:
        mill.app.broker.pause("late")
        return mill.number.prepare(11).output

    parent = spread.enqueue()
    mill.drain("done", parent)
    job = mill.total.using(queue="late").enqueue([mill.number.prepare(4).output])
    mill.drain("ready", job)
    mill.app.broker.resume("late")

    burst(old)

    assert job.result(60) == -4
    assert parent.result(60) == 11


def test_a_member_that_the_old_version_cancels_or_drops_counts_as_cancelled(mill, old):
    mill.broken = {2}
    cancelled, dropped = mill.number.using(delay=3600).prepare(1), mill.number.prepare(2)
    needy = mill.total.prepare([dropped.output])
    job = mill.finish.enqueue([cancelled.ended, needy.ended])
    mill.drain("dead", needy)

    old.dibs("cancel", cancelled.id)
    old.dibs("dead", "drop", dropped.id, "--yes")

    assert mill.result(job) == ["cancelled", "cancelled"]
