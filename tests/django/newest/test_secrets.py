"""Django's own `@task` takes only JSON, so it gets the token of a `Secret`."""

import pytest
from django.tasks import task
from django.tasks.exceptions import InvalidTask

from dibs import Secret
from dibs.django import task_options
from tests.support.secret_keys import OLD


def shout(token):
    return Secret(Secret.from_token(token).value.upper()).token


@task_options(unique=True)
def once(token): ...


def annotated(password: Secret[str]): ...


@pytest.fixture
def app(configure, monkeypatch):
    monkeypatch.setenv("DIBS_SECRET_KEYS", OLD)
    return configure()


def test_a_task_takes_and_returns_a_token(app):
    declared = task(shout)
    with pytest.raises(TypeError, match=r"Pass its \.token"):
        declared.enqueue(Secret("a"))

    result = declared.enqueue(Secret("a").token)
    app.drain()

    result.refresh()
    assert Secret.from_token(result.return_value).value == "A"


def test_a_token_cannot_be_part_of_a_unique_key(app):
    with pytest.raises(TypeError, match="cannot be part of a key"):
        task(once).enqueue(Secret("a").token)


def test_the_annotation_is_refused_because_a_plain_value_would_be_stored(app):
    with pytest.raises(InvalidTask, match="Django's @task takes only JSON"):
        task(annotated)
