"""What hooks and `LOGGING` see of Django's tasks."""

import functools
from contextlib import contextmanager

import pytest
from billing import tasks
from django.db import transaction
from django.tasks import task

from dibs.django import task_options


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
def test_hooks_see_arguments_at_the_call_and_the_result_after_the_commit(configure, function):
    app, seen = configure(on_commit=True), []
    app.on_enqueue(lambda headers, call: seen.append((call.id, call.arguments)))

    @app.around
    @contextmanager
    def note(job):
        yield
        seen.append((job.arguments, job.result))

    with transaction.atomic():
        result = task(takes_context=function is with_context)(function).enqueue(order=7)
        assert len(seen) == 1
    app.drain()

    assert seen == [(result.id, {"order": 7, "copies": 2}), ({"order": 7, "copies": 2}, [7, 2])]


def cleaning(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        if "email" in kwargs:
            kwargs["email"] = kwargs["email"].lower()
        return function(*args, **kwargs)

    return wrapper


@task_options(tags="subject")
@cleaning
def send(email, subject):
    return (email, subject)


def test_a_task_with_a_tag_takes_by_position_what_its_decorator_changes_as_a_keyword(configure):
    app, sending = configure(), task(send)

    results = [
        sending.enqueue("A", "Hi"),
        sending.enqueue("A", subject="Hi"),
        sending.enqueue(email="A", subject="Hi"),
    ]
    app.drain()

    assert [app.job(each.id).result(0) for each in results] == [["A", "Hi"], ["A", "Hi"], ["a", "Hi"]]
    assert [app.job(each.id).info().tags for each in results] == [{"subject": "Hi"}] * 3
    with pytest.raises(TypeError, match="email"):
        sending.enqueue(subject="Hi")


def test_a_call_is_stored_as_it_was_written(configure):
    app = configure()

    result = task(send).enqueue("A", subject="Hi")

    assert app.job(result.id).info().body == b'{"args":["A"],"kwargs":{"subject":"Hi"},"names":["email"]}'


def test_a_job_that_an_older_version_stored_by_position_gets_its_keywords(configure):
    app, sending = configure(), task(send)
    stored = app.get_task(sending.module_path).using(headers={"django-keywords": ["email", "subject"]})
    job = stored.enqueue("A", "Hi")

    app.drain()

    assert job.result(0) == ["a", "Hi"]
    assert sending.get_result(job.id).kwargs == {"email": "A", "subject": "Hi"}


def test_a_file_handler_of_the_settings_gets_a_death(configure, project):
    file = project.directory / "jobs.log"
    handlers = {"file": {"class": "logging.FileHandler", "filename": str(file)}}
    settings = {"version": 1, "handlers": handlers, "root": {"handlers": ["file"]}}
    project.configure(f"LOGGING = {settings}")
    configure(url=f"sqlite:///{project.directory}/dibs.db")
    result = tasks.decline.enqueue()

    project.manage("dibs", "worker", "--burst", "-p", "1")

    assert file.read_text().count(f"job={result.id}") == 1
