"""Real workers that lose their network while they run jobs with `on_lost="stop"`."""

import re
from contextlib import ExitStack, closing

import pytest

from dibs import JobFailed
from tests.features.lost_tasks import make_app
from tests.support.evidence import events
from tests.support.proxy import Proxy
from tests.support.waiting import TIMEOUT, until
from tests.support.workers import Worker

pytestmark = pytest.mark.parametrize("shared_world", ["postgres", "rabbitmq"], indirect=True)
PORT = re.compile(r"(?<=:)\d+(?=/)")


@pytest.fixture
def url(shared_world):
    return shared_world.url + ("?heartbeat=5" if shared_world.name == "rabbitmq" else "")


@pytest.fixture
def app(shared_world, url):
    with closing(make_app(url, getattr(shared_world, "namespace", ""))) as app:
        yield app


@pytest.fixture
def proxy(url):
    with Proxy(int(PORT.search(url)[0])) as made:
        yield made


@pytest.fixture
def start_worker(app, url, proxy, tmp_path):
    env = {"DIBS_TEST_NAMESPACE": app.namespace, "DIBS_TEST_LOG": str(tmp_path / "events")}

    def start(*, is_distant):
        own = PORT.sub(str(proxy.port), url) if is_distant else url
        command = ["tests.features.lost_tasks:app", "--url", own, "-p", "1", "-c", "5"]
        return stack.enter_context(Worker(*command, directory=tmp_path / "logs", env=env)).wait_ready()

    with ExitStack() as stack:
        yield start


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
