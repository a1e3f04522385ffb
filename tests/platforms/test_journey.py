"""A worker's life on each broker. It is one test, because a worker takes seconds to start under Wine."""

from contextlib import closing
from pathlib import Path

import pytest

from dibs import JobFailed, ResultCancelled
from tests.platforms import journey_tasks as tasks
from tests.platforms.journey_coroutines import nap
from tests.platforms.project import SERVERS, has_ended
from tests.support.waiting import TIMEOUT, until


def outcome(job):
    return job.result(timeout=TIMEOUT)


def hold(project, name):
    """Return a job that is running, and the id of its executor."""
    job = tasks.hold.enqueue(name)
    until(lambda: project.has(name))
    return job, int((project.folder / f"{name}.pid").read_text())


@pytest.mark.parametrize("broker", ["sqlite", *SERVERS])
def test_a_worker_handles_limits_cancels_crashes_a_kill_and_ctrl_c(broker, project):
    url = SERVERS.get(broker, f"sqlite:///{project.folder / 'queue #1.db'}")
    has_loop = broker == "amqp"
    file = Path(__file__).with_name("journey_coroutines.py" if has_loop else "journey_tasks.py")
    command = ("dibs", "worker", f"{file}:app", "-p", "1", "-c", "1")
    project.enter_context(closing(tasks.app))
    tasks.app.use(url)
    first = project.start(*command, DIBS_URL=url)

    assert outcome(tasks.greet.enqueue("Ada")) == "Hello, Ada!"
    assert outcome(tasks.is_fresh.enqueue())
    jobs = [tasks.greet.enqueue(str(number)) for number in range(200)]
    assert [outcome(job) for job in jobs] == [f"Hello, {number}!" for number in range(200)]
    if has_loop:
        assert outcome(nap.enqueue()) == "slept"

    # On Windows, only a kill ends a call of recv. That takes five seconds, and does not depend on the broker.
    for call in ["sleep", "recv"] if broker == "sqlite" else ["sleep"]:
        with pytest.raises(JobFailed, match="time limit"):
            outcome(tasks.overrun.enqueue(call))

    job, _ = hold(project, "cancelled")
    job.cancel()
    with pytest.raises(ResultCancelled):
        outcome(job)

    assert outcome(tasks.crash.enqueue()) == "second run"

    job, executor = hold(project, "killed")
    second = project.start(*command, DIBS_URL=url)
    first.supervisor.kill()
    assert outcome(job) == "second run"
    until(lambda: has_ended(executor))

    job, executor = hold(project, "stopped")
    second.press_ctrl_c()
    second.wait_for("stopping")
    project.write("stopped.released", "")
    assert second.wait() == 0
    assert outcome(job) == "first run"
    assert has_ended(executor)
