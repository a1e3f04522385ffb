"""What hooks and `LOGGING` see of Django's tasks."""

import functools
from contextlib import contextmanager

import pytest
from billing import tasks
from django.db import transaction
from django.tasks import task


def passing_on(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


def with_context(context, order, copies=2):
    return (order, copies)


@passing_on
def decorated(order, copies=2):
    return (order, copies)


@pytest.mark.parametrize("function", [with_context, decorated])
def test_hooks_see_arguments_and_result_after_the_commit(configure, function):
    app, seen = configure(on_commit=True), []
    app.on_enqueue(lambda headers, call: seen.append((call.id, call.arguments)))

    @app.around
    @contextmanager
    def note(job):
        yield
        seen.append((job.arguments, job.result))

    with transaction.atomic():
        result = task(takes_context=function is with_context)(function).enqueue(order=7)
        assert seen == []
    app.drain()

    assert seen == [(result.id, {"order": 7, "copies": 2}), ({"order": 7, "copies": 2}, [7, 2])]


def test_a_file_handler_of_the_settings_gets_a_death(configure, project):
    file = project.directory / "jobs.log"
    handlers = {"file": {"class": "logging.FileHandler", "filename": str(file)}}
    settings = {"version": 1, "handlers": handlers, "root": {"handlers": ["file"]}}
    project.configure(f"LOGGING = {settings}")
    configure(url=f"sqlite:///{project.directory}/dibs.db")
    result = tasks.decline.enqueue()

    project.manage("dibs", "worker", "--burst", "-p", "1")

    assert file.read_text().count(f"job={result.id}") == 1
