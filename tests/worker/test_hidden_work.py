"""A job's body runs exactly once, also below several decorators and beside a job that forks."""

import functools

import pytest

from dibs import Dibs
from dibs.outcome import Dead, Done


def passing(function):
    return functools.wraps(function)(lambda: function())  # noqa: PLW0108


def drain_one(function):
    app = Dibs("memory://")
    app.task(name="job")(function).enqueue()
    (outcome,) = app.drain()
    app.close()
    return outcome


@pytest.mark.parametrize("defer", [functools.partial, passing, lambda inner: (inner() for _ in "x")])
def test_a_decorator_that_defers_another_decorator_fails_the_run(defer):
    inner = passing(lambda: None)

    outcome = drain_one(functools.wraps(inner)(lambda: defer(inner)))

    assert isinstance(outcome, Dead)
    assert "never ran" in outcome.error


def test_a_lazy_proxy_in_the_closure_of_a_task_is_not_evaluated():
    class Proxy:
        @property
        def __class__(self):
            raise RuntimeError("not configured yet")

    proxy = Proxy()

    outcome = drain_one(lambda: proxy is None)

    assert isinstance(outcome, Done)


def test_a_forked_child_does_not_continue_other_jobs_under_gevent(project):
    source = """
        started, forked = threading.Event(), []

        @task
        def neighbour():
            started.set()
            while not forked:
                time.sleep(0.001)
            with open(HOME / "runs", "a") as file:
                file.write("x")

        @task
        def forking():
            started.wait()
            forked.append(os.fork())
            if not forked[0]:
                time.sleep(0.01)  # the neighbour's timer is due first
                sys.exit(7)
            return os.waitstatus_to_exitcode(os.waitpid(forked[0], 0)[1])
    """
    project.write(source, "threads", first="from gevent import monkey; monkey.patch_all()\n")
    project.enqueue("neighbour")
    forking = project.enqueue("forking")

    log = project.burst()

    assert (project.folder / "runs").read_text() == "x"
    assert forking.result(0) == 7
    assert "Traceback" not in log
