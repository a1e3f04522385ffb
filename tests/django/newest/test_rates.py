"""Rates, fair turns and debouncing in `task_options`."""

from django.tasks import task

from dibs import Limit, Unique
from dibs.django import task_options
from dibs.testing import Sandbox


@task_options(limit=Limit("api", rate=1, per=10), fair="customer")
def export(customer):
    return customer


@task_options(unique=Unique("document", debounce=5))
def reindex(document, text):
    return text


def test_customers_take_turns_at_the_rate(configure):
    configure()
    with Sandbox() as sandbox:
        sandbox.advance(0)
        for customer in "aab":
            task(export).enqueue(customer)

        sandbox.advance(10)

        assert [job.status for job in sandbox.enqueued()] == ["done", "ready", "done"]


def test_a_debounced_task_returns_the_result_of_the_last_call(configure):
    configure()
    with Sandbox() as sandbox:
        first, _ = [task(reindex).enqueue(7, text) for text in ("old", "new")]

        sandbox.advance(6)

        first.refresh()
        assert first.return_value == "new"


def test_a_call_through_the_app_skips_the_debounce(configure):
    app = configure()
    with Sandbox() as sandbox:
        draft = task(reindex).enqueue(7, "draft")

        app.tasks[draft.task.module_path].using(debounce=0).enqueue(7, "final")

        sandbox.drain()
        draft.refresh()
        assert draft.return_value == "final"
