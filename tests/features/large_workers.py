"""Real workers for `large_tasks.py`."""

from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest

from tests.features.large_tasks import make_app
from tests.support.evidence import events
from tests.support.workers import Worker


@pytest.fixture(name="stage")
def stage_fixture(shared_world, tmp_path):
    namespace, log = getattr(shared_world, "namespace", ""), tmp_path / "events"

    def start_worker(*options):
        command = ["tests.features.large_tasks:app", "--url", shared_world.url, *options]
        env = {"DIBS_TEST_NAMESPACE": namespace, "DIBS_TEST_LOG": str(log)}
        return stack.enter_context(Worker(*command, directory=tmp_path / "logs", env=env)).wait_ready()

    with ExitStack() as stack:
        app = stack.enter_context(closing(make_app(shared_world.url, namespace)))
        yield SimpleNamespace(
            app=app,
            tasks=SimpleNamespace(**app.tasks),
            start_worker=start_worker,
            tell=lambda word: log.with_name(word).touch(),
            seen=lambda kind="start": [event.key for event in events(log, kind)],
        )
