"""Flows of `django.tasks`."""

import pytest
from billing import tasks
from django.db import transaction
from django.tasks import task
from django.utils.translation import gettext_lazy

from dibs import Ended, MessageTooLarge
from dibs.django import get_app
from dibs.model import flows


def echo(value):
    return get_app().tasks[tasks.echo.module_path].prepare(value)


@task(takes_context=True)
def finish(context, parts: "list[Ended[list]]", note: "NotEnded" = None):  # noqa: F821 -- Django ignores it
    return [[part.status, part.result()] for part in parts]


@task
def split(values):
    return {"parts": tuple(echo(value).output for value in values), "raw": b"a"}


@pytest.fixture
def app(configure):
    made = configure(on_commit=True)
    made.adapt(tasks.echo)
    return made


def test_a_task_takes_outputs_and_is_ready_until_it_has_them(app):
    result = tasks.echo.enqueue((echo(1).output, b"a"), extra={2: echo(2).output})
    assert (result.status, result.args, tasks.echo.get_result(result.id).args) == ("READY", None, None)

    app.drain()
    result.refresh()

    assert result.return_value == [[[1, None], "a"], {"2": [2, None]}]
    assert tasks.echo.get_result(result.id).args == [[[1, None], "a"]]


def test_an_annotated_parameter_gets_ended(app):
    result = finish.enqueue([echo(1).ended])

    app.drain()

    assert finish.get_result(result.id).return_value == [["done", [1, None]]]


def test_a_task_fans_out(app, finished):
    result = split.enqueue([1, 2])

    app.drain()

    assert split.get_result(result.id).return_value == {"parts": [[1, None], [2, None]], "raw": "a"}
    assert (len(finished), split.get_result(result.id).attempts) == (3, 1)


def test_a_value_that_django_refuses_names_its_conversion(app):
    for value, advice in [(gettext_lazy("a"), r"str\(\)"), ({"ids": [range(2), {1}]}, r"with list\(\)")]:
        with pytest.raises(TypeError, match=f"Unsupported type.*{advice}"):
            tasks.echo.enqueue(value)


def test_an_unsupported_value_beside_an_output_is_refused(app):
    with pytest.raises(TypeError, match="Unsupported type"):
        tasks.echo.enqueue([echo(1).output, object()])


def test_a_flow_follows_the_transaction_with_all_its_members(app, monkeypatch):
    with transaction.atomic():
        tasks.echo.enqueue(echo(1).output)
        transaction.set_rollback(True)
    with transaction.atomic():
        first = echo(2)
        result = tasks.echo.enqueue(first.output)
        assert (app.job(first.id).cancel(), app.jobs().jobs) == ("requested", [])
        monkeypatch.setattr(flows, "MOST_JOBS", 1)
        with pytest.raises(MessageTooLarge):
            tasks.echo.enqueue([echo(3).output, echo(4).output])

    assert {job.id: job.status for job in app.jobs().jobs} == {first.id: "cancelled", result.id: "cancelled"}


@task(priority=-100)
def tidy():
    return None


@task
def export(value, is_forgetful=False):
    return [echo(value) if is_forgetful else echo(value).output, get_app().adapt(tidy).prepare().output]


def test_children_inherit_the_priority_but_not_the_keywords_of_a_call(app):
    result = export.using(priority=100).enqueue(value=1, is_forgetful=False)

    children = app.drain()[0].children

    assert [(child.priority, app.job(child.id).info().headers) for child in children] == [(9, {}), (0, {})]
    assert export.get_result(result.id).return_value == [[1, None], None]


def test_a_returned_call_without_output_is_explained(app):
    export.enqueue(1, is_forgetful=True)

    assert "task.prepare(...).output" in app.drain()[0].error
