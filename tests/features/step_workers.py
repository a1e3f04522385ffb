"""Real workers for `step_tasks.py`."""

from collections import Counter
from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest

from tests.features.step_tasks import make_app
from tests.support.evidence import events
from tests.support.waiting import until
from tests.support.workers import Worker


@pytest.fixture(name="stage")
def stage_fixture(shared_world, tmp_path):
    namespace, log = getattr(shared_world, "namespace", ""), tmp_path / "events"

    def start_worker(url=shared_world.url, *, name="app", slots=8, may_die=False):
        command = [f"tests.features.step_tasks:{name}", "--url", url, "-p", "1", "-c", str(slots)]
        env = {"DIBS_TEST_NAMESPACE": namespace, "DIBS_TEST_LOG": str(log)}
        worker = stack.enter_context(Worker(*command, directory=tmp_path / "logs", env=env))
        return worker if may_die else worker.wait_ready()

    def calls(kind="call"):
        return Counter(event.key for event in events(log, kind))

    with ExitStack() as stack:
        app = stack.enter_context(closing(make_app(shared_world.url, namespace)))
        yield SimpleNamespace(
            app=app,
            enqueue=lambda task, *args: app.tasks[task].enqueue(task, *args),
            start_worker=start_worker,
            tell=lambda word: log.with_name(word).touch(),
            calls=calls,
            await_call=lambda tasks, letter, count=1: until(
                lambda: all(calls()[f"{task} {letter}"] >= count for task in tasks)
            ),
        )
