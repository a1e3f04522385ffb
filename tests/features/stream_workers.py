"""Real workers for `stream_tasks.py`, and what their jobs must have written."""

from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest

from tests.features.stream_tasks import make_app
from tests.support.evidence import events
from tests.support.waiting import TIMEOUT, until
from tests.support.workers import Worker


@pytest.fixture(name="stage")
def stage_fixture(shared_world, tmp_path):
    namespace, log = getattr(shared_world, "namespace", ""), tmp_path / "events"

    def start_worker(url=shared_world.url):
        command = ["tests.features.stream_tasks:app", "--url", url, "-p", "1", "-c", "5"]
        env = {"DIBS_TEST_NAMESPACE": namespace, "DIBS_TEST_LOG": str(log)}
        return stack.enter_context(Worker(*command, directory=tmp_path / "logs", env=env)).wait_ready()

    with ExitStack() as stack:
        app = stack.enter_context(closing(make_app(shared_world.url, namespace)))
        yield SimpleNamespace(
            app=app,
            enqueue=lambda task, *args: app.tasks[task].enqueue(*args),
            start_worker=start_worker,
            tell=lambda word: log.with_name(str(word)).touch(),
            await_events=lambda kind, count: until(lambda: len(events(log, kind)) >= count),
            count=lambda kind: len(events(log, kind)),
        )


def await_run(reader, run):
    """Wait until a reader of `counting` has the items of this run."""
    until(lambda: reader.poll() or any(item.endswith(f" in {run}") for item in reader.seen[-1:]))


def assert_counted(reader):
    """Each number is there once, and both of its items are of one run."""
    seen, total = reader.finish(), reader.job.result(TIMEOUT)
    assert [item.partition(" in ")[0] for item in seen] == [
        f"{number} {verb}" for number in range(1, total + 1) for verb in ("begins", "ends")
    ]
    assert [item.replace("begins", "ends") for item in seen[::2]] == seen[1::2]
