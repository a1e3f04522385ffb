"""With the manual's margin, an API refuses nothing. `bench.features.metered` measures the use of the rate."""

import pytest

from tests.crash.metered_api import SIZES, TASKS, run_backlog


@pytest.mark.parametrize("task", TASKS)
@pytest.mark.parametrize("sizes", SIZES)
def test_a_backlog_never_exceeds_the_api(shared_world, tmp_path, sizes, task):
    reading = run_backlog(shared_world.url, tmp_path, task, SIZES[sizes])

    assert (reading.accepted, reading.refused) == (reading.jobs, 0)
