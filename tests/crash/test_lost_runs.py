"""A lost run that ignores its interruption is killed before another one starts."""

import pytest

from tests.features.lost_workers import app_fixture, proxy_fixture, start_worker_fixture, url_fixture  # noqa: F401
from tests.support.evidence import events
from tests.support.waiting import TIMEOUT, until

pytestmark = pytest.mark.parametrize("shared_world", ["postgres", "rabbitmq"], indirect=True)


@pytest.mark.parametrize("fault", ["reset", "silence"])
def test_no_job_starts_beside_a_lost_run_that_ignores_its_interruption(app, proxy, start_worker, tmp_path, fault):
    jobs = [app.tasks[name].enqueue(name) for name in ("stubborn", "stubborn_limited")]
    start_worker(is_distant=True)
    until(lambda: len(events(tmp_path / "events", "start")) == 2)
    follower = app.tasks["follower"].using(priority=9).enqueue("follower")
    start_worker(is_distant=False)

    with proxy.silence():
        if fault == "reset":
            proxy.refuse()
            proxy.cut()
        results = [job.result(3 * TIMEOUT) for job in (*jobs, follower)]

    assert results == [1, 1, True]
    later_starts, signs = events(tmp_path / "events", "start")[2:], events(tmp_path / "events", "alive")
    assert signs[-1].at < min(start.at for start in later_starts)
