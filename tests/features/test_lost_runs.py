"""Real workers that lose their network while they run jobs with `on_lost="stop"`."""

import pytest

from dibs import JobFailed
from tests.features.lost_workers import app_fixture, proxy_fixture, start_worker_fixture, url_fixture  # noqa: F401
from tests.support.evidence import events
from tests.support.waiting import TIMEOUT, until

pytestmark = pytest.mark.parametrize("shared_world", ["postgres", "rabbitmq"], indirect=True)


def test_an_outage_stops_the_runs_and_their_jobs_run_again_without_an_attempt(app, proxy, start_worker, tmp_path):
    jobs = [app.tasks[name].enqueue(name) for name in ("polite", "waiting")]
    start_worker(is_distant=True)
    until(lambda: len(events(tmp_path / "events", "start")) == 2)

    proxy.refuse()
    proxy.cut()
    until(lambda: len(events(tmp_path / "events", "stopped lost=True again=True")) == 2)
    proxy.accept()

    assert [job.result(TIMEOUT) for job in jobs] == [1, 1]


def test_a_run_that_gives_up_in_an_outage_counts_only_where_it_did_in_0_6(
    shared_world, app, proxy, start_worker, tmp_path
):
    calls = {"returns": "watchful", "async": "awatchful", "raises": "watchful", "waits": "watchful", "once": "once"}
    *jobs, once = [app.tasks[name].enqueue(key) for key, name in calls.items()]
    start_worker(is_distant=True)
    until(lambda: len(events(tmp_path / "events", "start")) == 5)

    proxy.refuse()
    proxy.cut()
    until(lambda: len(events(tmp_path / "events", "lost")) == 5)
    proxy.accept()

    if shared_world.name == "rabbitmq":
        assert [job.result(TIMEOUT) for job in (*jobs[:2], jobs[3])] == ["first run"] * 3
        return
    assert [job.result(TIMEOUT) for job in jobs] == [1, 1, 1, "first run"]
    with pytest.raises(JobFailed, match="does not repeat it"):
        once.result(TIMEOUT)
