"""What the SQL broker adds to keys that cover children: their index, and the lines of many such keys."""

from contextlib import closing

import pytest

from dibs import Dibs, Unique
from dibs.brokers.sql.gate import choosing, lines, timers
from tests.conformance.flowing import Mill
from tests.conftest import make_world
from tests.support.flow_tables import count_rows


@pytest.fixture(params=["sqlite", "postgres"])
def mill(request):
    with closing(make_world(request.param, request)) as world, closing(Dibs(world.url)) as app:
        yield Mill(app)


def test_the_lines_of_many_covered_keys_rest_until_their_jobs_have_ended(mill, monkeypatch):
    monkeypatch.setattr(choosing, "_CROWD", 2)
    monkeypatch.setattr(timers, "_COVERED_REST", 3_600_000)
    task = mill.returning(*(mill.part(1).output for _ in range(5)), unique=Unique(by="key", covers_children=True))
    mill.serve("pending", *(task.enqueue(key, key) for key in range(5)))
    waiting = [task.enqueue(9, key) for key in range(5)]

    for _ in range(2):
        mill.serve("ready", *waiting)

    assert count_rows(mill, f"dibs_waiting WHERE line LIKE '{lines.RESTING}%'") == [5]
    mill.drain("done", *waiting)
    assert count_rows(mill, "dibs_covers") == [0]


def test_a_purged_job_keeps_its_key_until_its_children_have_ended(mill):
    task = mill.returning(mill.part(1).output, unique=Unique(by="key", covers_children=True))
    first = task.enqueue(0)
    mill.serve("pending", first)
    second = task.enqueue(1)

    assert mill.app.broker.purge("default", state="delayed") == 1

    mill.serve("done", task.enqueue(9, "other"))
    assert [list(blocker.holders) for blocker in mill.app.broker.gate.blockers(second.id)] == [[first.id]]
    mill.drain("done", second)
    assert count_rows(mill, "dibs_covers") == [0]


def test_no_call_is_dropped_for_a_cancelled_job_whose_child_still_runs(mill):
    child = mill.part(1)
    task = mill.returning(child.output, unique=Unique(by="key", while_running="skip", covers_children=True))
    first = task.enqueue(0)
    mill.serve("pending", first)

    with mill.holding(child, queue="parts"):
        first.cancel()
        second = task.enqueue(1)

    assert (mill.result(second), first.status()) == (None, "cancelled")
