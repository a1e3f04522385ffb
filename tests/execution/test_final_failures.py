"""How hooks learn that a failure is a job's last."""

import pytest

from dibs import Bury, Dibs, Retry, current_job
from dibs.outcome import RetryIn
from dibs.testing import Sandbox


@pytest.mark.parametrize("retries", [0, 1])
@pytest.mark.parametrize("kind", [IndexError, KeyError, ValueError, Retry, Bury])
def test_will_retry_predicts_the_outcome(kind, retries):
    app, predicted = Dibs("memory://"), []

    @app.task(name="fail", retry_on=LookupError, bury_on=KeyError)
    def fail():
        predicted.append(current_job().will_retry(kind()))
        raise kind

    with Sandbox() as sandbox:
        fail.using(retries=retries).enqueue()
        retried = [isinstance(outcome, RetryIn) for outcome in sandbox.advance(0)]

    assert predicted == retried == [retries == 1 and kind in {IndexError, Retry}]


def test_on_dead_can_run_in_the_same_queue_and_knows_whether_the_job_ran():
    app, seen = Dibs("memory://"), {}
    fail = app.task(name="fail", queue="mail", retries=0)(lambda: 1 / 0)

    @app.on_dead(name="report", same_queue=True)
    def report(dead):
        seen[dead.reason] = current_job().queue, dead.started_at

    with Sandbox() as sandbox:
        fail.enqueue()
        fail.using(expires=1).enqueue()
        sandbox.advance(2, run=False)
        sandbox.drain()

        assert seen == {"failed": ("mail", sandbox.now), "expired": ("mail", None)}
