"""How many different functions a job passes in the supervisor. After a wait, each one costs misses of the caches."""

import subprocess
import sys

from dibs.model.message import new_id
from tests.budgets.counted import JOBS
from tests.budgets.programs import PRODUCER, environment
from tests.support.workers import ROOT

#: About a quarter more than a job needs, so that there is room to extract a function.
BUDGET = {"sqlite": 150, "postgres": 220, "rabbitmq": 180}


def test_a_plain_job_passes_few_functions(shared_world):
    variables = environment(shared_world, new_id())
    subprocess.run([*PRODUCER, "many", str(JOBS)], env=variables, cwd=ROOT, check=True)

    listed = subprocess.check_output(
        [sys.executable, "-m", "tests.budgets.counted"], env=variables, cwd=ROOT, text=True
    )

    functions = listed.split()
    assert any(name.endswith("Supervisor._turn") for name in functions)
    assert len(functions) <= BUDGET[shared_world.name], listed
