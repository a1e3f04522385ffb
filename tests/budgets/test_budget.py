"""The budget of a job that uses no optional feature: statements, system calls and round trips.

Real programs handle one job at a time. Each kind of call is counted between two jobs, and the median is taken, so
that timers and a busy machine do not count. All features together may add 5 % to these figures.
"""

import re
import statistics
import subprocess
from collections import Counter

from dibs.model.message import new_id
from tests.budgets.programs import WATCHED, environment
from tests.support.workers import ROOT

BUDGET = {
    "sqlite": {
        "producer": {"statements": 1, "system calls": 18, "round trips": 0},
        "worker": {"statements": 9, "system calls": 32, "round trips": 0},
    },
    # A worker's calls depend on the timing of its two threads. tests/brokers/postgres counts its round trips.
    "postgres": {"producer": {"statements": 0, "system calls": 5, "round trips": 1}},
    "rabbitmq": {
        "producer": {"statements": 0, "system calls": 9, "round trips": 1},
        "worker": {"statements": 0, "system calls": 30, "round trips": 2},
    },
}
JOBS = 200
_JOB, _STATEMENT = "getresuid", "getresgid"
#: A call in strace's output. The second group matches a request to RabbitMQ or PostgreSQL.
_CALL = re.compile(r'^\d+ +(\w+)\(((?<=sendto\()\d+, "(?:\\1|[PB])\\0)?', re.MULTILINE)


def cost(arguments, variables, trace):
    """Run a program to its end, and return what one job costs it and its children."""
    strace = ["strace", "-f", "-qq", "-s", "2", "-e", "trace=!futex", "-o", trace]
    subprocess.run([*strace, *WATCHED, *arguments], env=variables, cwd=ROOT, check=True)
    jobs = [Counter()]
    for name, to_server in _CALL.findall(trace.read_text()):
        if name == _JOB:
            jobs.append(Counter())
        else:
            jobs[-1]["round trip" if to_server else name] += 1
    assert len(jobs) == JOBS + 1
    usual = +Counter({name: statistics.median_low(job[name] for job in jobs) for name in set().union(*jobs)})
    print(arguments, dict(usual))
    statements = usual.pop(_STATEMENT, 0)
    return {"statements": statements, "system calls": usual.total(), "round trips": usual["round trip"]}


def test_a_plain_job_stays_within_its_budget(shared_world, tmp_path):
    variables = environment(shared_world, new_id())
    arguments = {"producer": ["producer", str(JOBS)], "worker": ["single"]}

    spent = {role: cost(arguments[role], variables, tmp_path / f"{role}.txt") for role in BUDGET[shared_world.name]}

    for role, budget in BUDGET[shared_world.name].items():
        for kind, allowed in budget.items():
            assert spent[role][kind] <= allowed * 1.05, (role, kind)
            assert bool(spent[role][kind]) == bool(allowed), f"{kind} of the {role} are no longer counted"
