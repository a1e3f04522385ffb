"""A random program looks the same on every broker. `programs/` says how it runs, and how to add a feature.

To reduce a failure, paste the printed steps into `KNOWN`, and delete those that do not matter.
"""

import tempfile
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest

from tests.conftest import make_world
from tests.support.grouping import grouping_fixture  # noqa: F401
from tests.support.worlds_sqlite import SqliteWorld
from tests.sweeps.programs.stage import Stage
from tests.sweeps.programs.steps import (
    Cancel,
    Deploy,
    End,
    Enqueue,
    KillWorker,
    Pause,
    Replay,
    Resume,
    ResumeLimit,
    Save,
    StartNow,
    StopWorker,
)
from tests.sweeps.programs.tasks import AT_ONCE, Call
from tests.sweeps.programs.writer import Writer

pytestmark = [pytest.mark.sweep, pytest.mark.timeout(0), pytest.mark.parametrize("broker", ["postgres", "rabbitmq"])]

SEEDS, SAMPLE, STEPS = range(10_000), 2, 30
#: Rare situations that are easy to get wrong on one broker.
KNOWN = {
    "a replay does not revive a cancelled job": [
        Enqueue([Call("a"), Call("b"), Call("c", inputs={"a": "ended", "b": "output"})]),
        End("a", "bury"),
        Cancel("b"),
        End("b", "stop"),
        Replay("a"),
    ],
    "a job that is replayed after a finished cancel runs through a takeover": [
        Enqueue([Call("a"), Call("b"), Call("c", inputs={"a": "ended", "b": "output"})]),
        End("a", "bury"),
        Cancel("c"),
        End("b", "stop"),
        Replay("a"),
        KillWorker(),
        End("a"),
    ],
    "a cancelled job covers its running child through a takeover": [
        Enqueue([Call("a", "covering_ordered"), Call("b", "covering_ordered")]),
        End("a", "fan out", [Call("child")]),
        KillWorker(),
        Cancel("a"),
        End("child", "stop"),
    ],
    "a cleanup that has started does not wait for a replayed input": [
        Enqueue([Call("a"), Call("cleanup", inputs={"a": "ended"})]),
        End("a", "bury"),
        Replay("a"),
        KillWorker(),
    ],
    "a job that was pending or dead during a deployment does not wait for a removed rate": [
        Deploy("rated"),
        Enqueue([Call("dead", "changing"), Call("input"), Call("pending", "changing", inputs={"input": "after"})]),
        End("dead", "bury"),
        Deploy("plain"),
        End("input"),
        Replay("dead"),
    ],
    "a flow's job keeps a new tag through a takeover": [
        Deploy("single"),
        Enqueue([Call("a", "changing"), Call("b", "changing"), Call("c", inputs={"b": "after"})]),
        Deploy("renamed"),
        KillWorker(),
        End("a"),
        End("b"),
    ],
    "pending jobs keep a new tag through a takeover, a stall and a replay": [
        Enqueue([Call("parent", "changing")]),
        End("parent", "fan out", [Call("child")]),
        Enqueue([Call("input"), Call("next", "changing", inputs={"input": "output"})]),
        Deploy("tagged"),
        KillWorker(),
        End("child", "bury"),
        End("input"),
        End("next", "fan out", [Call("last")]),
        Replay("child"),
        End("child"),
        End("last"),
    ],
    "a flow's retry keeps its age in a new order": [
        Enqueue([Call("a", "changing"), Call("next", inputs={"a": "after"})]),
        Enqueue([Call("b", "changing", 1)]),
        End("a", "fail"),
        Deploy("all ordered"),
        KillWorker(),
        End("a"),
    ],
    "a snoozed job keeps its age in a new order": [
        Deploy("double"),
        Enqueue([Call("a", "changing")]),
        Enqueue([Call("b", "changing", 1)]),
        End("a", "snooze at once"),
        Deploy("all ordered"),
        KillWorker(),
        End("a"),
    ],
    "a replayed job keeps its snoozes through a deployment": [
        Deploy("single"),
        Enqueue([Call("a", "changing")]),
        End("a", "bury"),
        Replay("a"),
        End("a", "snooze"),
        Deploy("renamed"),
        StartNow("a"),
        End("a"),
    ],
    "a new unique key merges an expired job, but not into one": [
        Deploy("single"),
        Pause("default"),
        Enqueue([Call("a", "changing", using={"expires": AT_ONCE})]),
        Enqueue([Call("b", "changing")]),
        Enqueue([Call("c", "changing", using={"expires": AT_ONCE})]),
        Deploy("unique"),
        Resume("default"),
        End("b"),
    ],
    "an operator ends each wait of jobs that have got an order": [
        Deploy("long debounced"),
        Enqueue([Call("a", "changing", 0), Call("b", "changing", 1, using={"priority": 9})]),
        Deploy("debounced"),
        Deploy("all ordered"),
        End("a", "pause the key"),
        StartNow("a"),
        ResumeLimit("changing"),
        End("a"),
        End("b", "fan out", [Call("child")]),
    ],
    "jobs with keys from an output wait in a paused queue": [
        Enqueue([Call("a"), *(Call(task, task, "a", {"a": "output"}) for task in ("unique", "joint", "ordered"))]),
        Enqueue([Call("b"), Call("expired", "skipping", "b", {"b": "output"}, {"expires": AT_ONCE})]),
        Pause("default"),
        End("a"),
        End("b"),
        KillWorker(),
        Cancel("ordered"),
        Resume("default"),
        End("unique"),
        End("joint"),
    ],
    "a flow's job keeps its age beside an expired one": [
        Enqueue([Call("parent")]),
        Pause("default"),
        Enqueue([Call("a", "single"), Call("next", inputs={"a": "after"})]),
        Enqueue([Call("b", "single")]),
        End("parent", "fan out", [Call("child", using={"expires": AT_ONCE})]),
        Resume("default"),
    ],
    "a job in a paused queue is cancelled after its tag has become known": [
        Pause("other"),
        Enqueue([Call("a"), Call("b", "tagged", key="a", inputs={"a": "output"}, using={"queue": "other"})]),
        End("a"),
        Cancel("b"),
    ],
    "checkpoints outlast each end of a run, but not a merged call": [
        Enqueue([Call("a"), Call("b", "unique"), Call("c", "skipping"), Call("d", "ordered", inputs={"a": "after"})]),
        Save("a"),
        Save("b"),
        KillWorker(),
        End("a", "hand over"),
        End("b", "snooze"),
        End("c", "snooze"),
        Enqueue([Call("e", "unique"), Call("f", "skipping")]),
        End("a", "bury"),
        Replay("a"),
        End("a"),
        Save("d"),
        StopWorker(),
        End("d", "fail"),
    ],
}


@contextmanager
def stages(broker, request, *, has_checkpoints):
    """Yield a stage on SQLite, and one on the other broker."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        worlds = [stack.enter_context(closing(each)) for each in (SqliteWorld(folder), make_world(broker, request))]
        yield [stack.enter_context(closing(Stage(each, has_checkpoints))) for each in worlds]


def compare(program, sqlite, other):
    for step in program:
        print(f"{step},")  # pytest shows the program up to the step that failed
        other.follow(step, sqlite.lead(step))


@pytest.mark.parametrize("has_checkpoints", [False, True], ids=["plain", "checkpoints"])
def test_a_random_program_looks_as_on_sqlite(broker, has_checkpoints, request, draw, capsys):
    for seed in draw.cases("programs with checkpoints" if has_checkpoints else "programs", SEEDS, SAMPLE):
        with stages(broker, request, has_checkpoints=has_checkpoints) as (sqlite, other):
            compare(Writer(seed, sqlite).write(STEPS, other.app.broker.capabilities), sqlite, other)
        capsys.readouterr()  # a failure shows only its own program


@pytest.mark.parametrize("name", KNOWN)
def test_a_known_program_looks_as_on_sqlite(broker, name, request):
    with stages(broker, request, has_checkpoints=any(isinstance(step, Save) for step in KNOWN[name])) as both:
        compare(KNOWN[name], *both)
