"""Ordinary jobs keep their batch: what a job of a backlog costs in statements, messages, calls and objects.

The mixed backlog has eight variants of jobs, and one failure in a hundred. If one variant loses its batch, the
average job costs at least an eighth of a statement or of a message more. If it only loses its columns, it costs an
eighth of an object more. The budgets have less room than that.
"""

import subprocess
import sys
import time
from contextlib import closing

import pytest

from bench.apps.kinds import KINDS, enqueue, make_app
from bench.records import Records
from dibs.model.message import new_id
from tests.budgets.programs import environment
from tests.support.workers import ROOT

JOBS = 4000
#: Per job, with the worker's start. Statements are SQLite's, and calls the supervisor's. Messages are those between
#: the supervisor and the executor, and those to a server. Objects are the jobs that the supervisor handles singly.
BUDGET = {
    ("sqlite", "mixed"): {"statements": 0.28, "messages": 0.08, "calls": 5.5, "objects": 0.08},
    ("sqlite", "async"): {"statements": 0.24, "messages": 0.08, "calls": 2.2, "objects": 0.05},
    ("postgres", "mixed"): {"messages": 0.13, "calls": 8.5, "objects": 0.08},
    # After a stall, its worker requeues deliveries and gets them again. So it has more room, and no budget of calls.
    ("rabbitmq", "mixed"): {"messages": 0.5},
}
#: What the worker's timers may add in each second, so that a slow machine does not fail.
TIMERS = {"statements": 20, "messages": 30, "calls": 3000, "objects": 10}
_OPTIONS = {"mixed": KINDS["metrics"].worker_options, "async": ()}
_WORKER = [sys.executable, "-m", "tests.budgets.drained"]


def drain(options, variables, trace):
    """Run a worker to its end, and return what it has spent."""
    strace = ["strace", "-f", "--seccomp-bpf", "-qq", "-e", "trace=sendto", "-o", trace]
    lines = subprocess.check_output([*strace, *_WORKER, *options], env=variables, cwd=ROOT, text=True).splitlines()
    print(*lines[:20], sep="\n")
    statements, objects, *calls = (int(line.split()[0]) for line in lines)
    messages = trace.read_text().count(" sendto(")
    return {"statements": statements, "messages": messages, "calls": sum(calls), "objects": objects}


@pytest.mark.parametrize(("shared_world", "name"), BUDGET, indirect=["shared_world"])
def test_ordinary_jobs_keep_their_batch(shared_world, name, tmp_path):
    records = Records(tmp_path / "records")
    variables = environment(shared_world, new_id()) | {"DIBS_TEST_KIND": name, "BENCH_RECORDS": str(records.path)}
    if any(variant.has_tags for variant in KINDS[name].variants):  # their first worker checks each waiting job
        subprocess.run(_WORKER, env=variables, cwd=ROOT, check=True, stdout=subprocess.DEVNULL)
    with closing(make_app(KINDS[name], shared_world.url, variables["DIBS_TEST_NAMESPACE"])) as app:
        enqueue(app, KINDS[name], range(JOBS))
    began = time.monotonic()

    spent = drain(_OPTIONS[name], variables, tmp_path / "trace.txt")

    seconds = time.monotonic() - began
    print(spent, f"in {seconds:.1f} s")
    assert sorted(record.number for record in records.read()) == list(range(JOBS))
    for kind, allowed in BUDGET[shared_world.name, name].items():
        assert spent[kind], f"{kind} are no longer counted"
        assert (spent[kind] - seconds * TIMERS[kind]) / JOBS <= allowed, kind
