"""How the members of a flow become boxes, with their times and their places in the picture."""

import itertools
import random
import re
from contextlib import closing

import pytest

from dibs import Dibs
from dibs.brokers.flows.contract import Member
from dibs.dashboard.drawing.flow_layout import HEIGHT, divide_bar, lay_out
from dibs.ledger.timing import Timing
from dibs.operations.flows.boxes import build_boxes
from tests.conformance.flowing import Mill, shape


def member(job, task, *inputs, state="done", changed=0, origin=None):
    return Member(str(job), task, state, changed, "\n".join(map(str, inputs)) or None, origin)


def chain(tasks):
    """The last job comes first, so that no depth is known when it is needed."""
    return [member(place, task, place - 1) for place, task in enumerate(tasks)][::-1]


def outline(members):
    return [(box.tasks, box.depth, box.last_depth, box.after) for box in build_boxes(members, {}, 0)]


def spent(members, timings, now=100_000):
    return [(box.waited, box.ran, box.untimed) for box in build_boxes(members, timings, now)]


def test_a_short_chain_is_drawn_step_by_step():
    assert outline(chain("aaa")) == [(["a"], 1, 1, []), (["a"], 2, 2, [0]), (["a"], 3, 3, [1])]


def test_a_long_chain_has_one_box_for_each_task_that_repeats():
    assert outline(chain("s" + "ab" * 2000 + "z")) == [
        (["s"], 1, 1, []),
        (["a"], 2, 4000, [0]),
        (["b"], 3, 4001, [1]),
        (["z"], 4002, 4002, [2]),
    ]


def test_the_middle_of_a_long_chain_of_different_tasks_is_one_box():
    tasks = [f"t{number}" for number in range(1000)]

    found = outline(chain(tasks))

    assert found[3] == (tasks[3:-3], 4, 997, [2])
    assert [after for *_, after in found] == [[], [0], [1], [2], [3], [4], [5]]


def test_pages_that_each_fan_out_the_next_are_two_boxes():
    pages = [member(number, "page", f"i{number}", number + 1, origin=str(number)) for number in range(2000)]
    items = [member(f"i{number}", "item") for number in range(2000)]

    found = outline([member("z", "report", 0), *pages, *items])

    assert found == [(["page"], 1, 2000, []), (["item"], 2, 2001, [0]), (["report"], 2002, 2002, [1])]


def test_nested_fan_outs_are_in_the_order_in_which_they_ran():
    with closing(Dibs("memory://")) as app:
        mill = Mill(app)
        job = mill.tree.enqueue(1)
        mill.result(job)

        found = shape(app.control.flow(job.id))

    assert found == [
        ("tree", 1, []),
        ("number", 1, [0]),
        ("tree", 1, [0]),
        ("number", 2, [2]),
        ("total", 1, [3]),
        ("total", 1, [1, 4]),
    ]


def test_overlapping_runs_count_once_and_a_wait_begins_with_the_last_input():
    members = [member(1, "a", changed=6000), member(2, "a", changed=9000), member(3, "b", 1, 2, state="released")]
    timings = {
        "1": Timing("done", 1000, ((2000, 6000),)),
        "2": Timing("done", 1000, ((8000, 9000), (3000, 5000))),
        "3": Timing("ready", 1000, ()),
    }

    assert spent(members, timings, now=20_000) == [(3, 5, 0), (11, 0, 0)]


def test_the_time_after_a_fan_out_belongs_to_the_children():
    members = [member(1, "parent", 2, origin="1", changed=50_000), member(2, "child", changed=50_000)]
    timings = {"1": Timing("done", 1000, ((2000, 10_000),)), "2": Timing("done", 3000, ((30_000, 50_000),))}

    assert spent(members, timings) == [(1, 8, 0), (20, 20, 0)]


def test_jobs_whose_records_are_gone_are_counted_but_not_timed():
    assert spent([member(1, "a"), member(2, "b", 1, state="pending")], {}) == [(0, 0, 1), (0, 0, 0)]


@pytest.mark.parametrize("seed", range(10))
def test_depths_follow_the_edges_and_nothing_in_the_picture_covers_a_box(seed):
    chance = random.Random(seed)
    inputs = {job: chance.sample(range(job), min(job, chance.randrange(4))) for job in range(24)}
    members = chance.sample([member(job, str(job), *own) for job, own in inputs.items()], len(inputs))

    boxes = build_boxes(members, {}, 0)
    layout = lay_out(boxes)

    for box in boxes:
        assert {int(boxes[place].tasks[0]) for place in box.after} == set(inputs[int(box.tasks[0])])
        assert box.depth == 1 + max((boxes[place].depth for place in box.after), default=0)
    assert all(0 < x < layout.width - layout.box_width and 0 < y < layout.height - HEIGHT for x, y in layout.corners)
    for (x, y), (left, top) in itertools.combinations(layout.corners, 2):
        assert abs(x - left) > layout.box_width or abs(y - top) > HEIGHT
    lanes = [tuple(map(int, lane)) for each in layout.arrows for lane in re.findall(r"(\d+) (\d+)h\d+C", each.path)]
    assert lanes
    for (x, y), (left, top) in itertools.product(lanes, layout.corners):
        assert not (x < left < x + layout.box_width and top <= y <= top + HEIGHT)


def test_one_dead_job_among_many_is_seen_in_the_bar():
    assert divide_bar({"done": 99_999, "dead": 1}) == [("done", 0, 97.09), ("dead", 97.09, 2.91)]
