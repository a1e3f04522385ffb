"""The aids for a port from Celery: `delay`, `apply_async`, mocks, and UUIDs as ids."""

import datetime as dt
import re
import uuid
from contextlib import closing
from unittest.mock import call, patch

import pytest

from dibs import BadOption, Dibs

LATER = dt.datetime.now(dt.UTC).replace(microsecond=0) + dt.timedelta(days=1)


@pytest.fixture
def app():
    with closing(Dibs("memory://")) as app:
        app.queue("slow")
        yield app


@pytest.fixture
def add(app):
    return app.task(name="add")(lambda a=0, b=0: a + b)


def test_delay_and_apply_async_run_the_call(app, add):
    jobs = [add.delay(1, 2), add.apply_async((1,), {"b": 3}), add.apply_async(args=[5]), add.apply_async()]
    jobs += [add.delay(b=7), add.apply_async([8], countdown=-1, priority=None)]

    app.drain()

    assert [job.result(timeout=0) for job in jobs] == [3, 4, 5, 0, 7, 8]


def test_apply_async_maps_the_options_with_an_exact_counterpart(add):
    first = add.apply_async(countdown=60, expires=90, queue="slow", task_id="one", headers={"tenant": 7}).info()
    second = add.apply_async(eta=LATER, expires=LATER, countdown=0).info()
    late = add.apply_async(expires=-1).info()

    assert (first.id, first.queue, first.headers) == ("one", "slow", {"tenant": 7})
    assert (first.due - first.enqueued, first.expires - first.enqueued) == (60_000, 90_000)
    assert (late.expires, late.due) == (late.enqueued, None)
    assert (second.due_at, second.expires_at) == (LATER, LATER)


@pytest.mark.parametrize(
    ("options", "error", "text"),
    [
        ({"priority": 0}, TypeError, "'priority'. Instead of priority=, use task.using(priority=...)"),
        ({"retry": False, "shadow": "x"}, TypeError, "'retry' or 'shadow'. Instead of retry=, use Dibs(handover"),
        ({"link": 1}, TypeError, ".output"),
        ({"args": "ab"}, TypeError, "not as str"),
        ({"eta": LATER.replace(tzinfo=None)}, BadOption, "eta as at="),
    ],
)
def test_apply_async_refuses_the_rest_and_stores_nothing(app, add, options, error, text):
    with pytest.raises(error, match=re.escape(text)):
        add.apply_async(**options)

    assert app.jobs().jobs == []


def test_a_mock_of_enqueue_catches_every_form_of_the_call(app, add):
    with patch.object(add, "enqueue") as enqueue:
        add.using(queue="slow").using(delay=5).enqueue(1)
        add.delay(2)
        add.apply_async((3,), countdown=5)
    real = add.using(queue="slow").enqueue(4)

    assert enqueue.call_args_list == [call(1), call(2), call(3)]
    assert [job.id for job in app.jobs().jobs] == [real.id]


def test_a_mock_of_apply_async_catches_delay(app, add):
    with patch.object(add, "apply_async") as apply_async:
        add.delay(1, b=2)

    assert (apply_async.call_args_list, app.jobs().jobs) == ([call((1,), {"b": 2})], [])


def test_a_uuid_is_the_id_of_a_job(app, add):
    key, other = uuid.uuid4(), uuid.uuid4()

    job = add.using(id=key).enqueue()
    add.apply_async(task_id=other)

    assert job.id == app.job(key).info().id == str(key)
    assert app.control.cancel(key, [other]) == 2
    assert app.send("slow", b"", id=uuid.UUID(int=1)) == "00000000-0000-0000-0000-000000000001"
