"""A run that is cut off is in its job's history."""

import os
import signal

from tests.conformance.asking import life


def outcomes(stage, job_id, count):
    found = life(stage.app.broker, job_id, lambda found: len(found.runs) >= count)
    return [(run.attempt, run.outcome) for run in found.runs]


def test_runs_cut_off_by_the_grace_period_and_by_a_dead_executor_are_recorded(stage):
    gate = stage.directory / "gate"
    ids = [stage.enqueue("wait_for_file", key, str(gate)) for key in "ab"]
    first = stage.worker("-p", "1", "-c", "2", "--grace", "0")
    stage.wait_for("start", 2)

    first.signal(signal.SIGTERM)
    first.wait()

    assert [outcomes(stage, job_id, 1) for job_id in ids] == [[(1, "interrupted")]] * 2

    stage.worker("-p", "1", "-c", "2")
    os.kill(stage.wait_for("start", 4)[-1].pid, signal.SIGKILL)
    stage.wait_for("start", 5)
    gate.touch()

    assert [outcomes(stage, job_id, 3) for job_id in ids] == [
        [(1, "interrupted"), (1, "interrupted"), (1, "done")]
    ] * 2
    assert len(stage.events("start")) == 6
