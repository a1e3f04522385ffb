"""NumPy's scalars arrive as Python's values on every broker."""

import datetime as dt

import numpy as np
import pytest

from dibs import BadArguments, Every, current_job
from tests.support.waiting import until

pytestmark = pytest.mark.rules

SENT = {"spam": np.True_, np.str_("score"): np.float32(0.75), "more": [np.uint8(7), np.float64(2), np.str_("a")]}
PLAIN = {"spam": True, "score": 0.75, "more": [7, 2.0, "a"]}


def test_arguments_headers_tags_options_and_the_result_may_be_numpy_scalars(app):
    seen = []

    @app.task(name="predict", tags="count", retries=np.int64(1), timeout=np.float32(60))
    def predict(loose, count: int, score: np.float32, number: np.integer, when: dt.datetime):
        job = current_job()
        job.progress(np.int64(1), np.float32(3))
        seen.append((loose, count, score, number, when, job.headers, job.tags, job.priority))
        return SENT

    options = {"id": np.str_("one"), "priority": np.int8(7), "keep": np.int64(60), "retries": np.int64(0)}
    job = predict.using(headers=SENT, tags={"ok": np.False_}, **options).enqueue(
        SENT, np.int64(3), np.float32(0.1), np.int8(2), np.datetime64("2026-05-01T12:00:00.000000000")
    )
    until(app.drain)

    (*arguments, headers, tags, priority), noon = seen[0], dt.datetime.fromisoformat("2026-05-01T12:00")
    assert repr(arguments) == repr([PLAIN, 3, np.float32(0.1), np.int64(2), noon])
    assert (headers, tags, priority) == (PLAIN, {"count": "3", "ok": "false"}, 7)
    assert repr(job.result(30)) == repr(PLAIN)


def test_a_plain_message_may_have_numpy_scalars(app):
    seen = []
    app.consumer("scores")(seen.append)

    app.send("scores", SENT, headers=SENT, priority=np.int64(5))
    until(app.drain)

    assert seen[0].json() == PLAIN
    assert [repr(seen[0].headers[name]) for name in PLAIN] == [*map(repr, PLAIN.values())]


def test_a_schedule_stores_numpy_scalars(app):
    work = app.task(name="work")(lambda number: None)
    call = work.using(priority=np.int64(2), expires=np.float32(30), keep=np.int64(5)).prepare(np.int64(1))

    app.schedules.put("hourly", Every(hours=np.int64(1)), call)

    assert app.schedules.get("hourly").body == b'{"args":[1],"kwargs":{},"names":["number"]}'


def test_a_numpy_value_without_a_json_form_is_named(app):
    work = app.task(name="work")(lambda value: None)

    for value, said in [
        (np.arange(3), r"numpy\.ndarray has no JSON form.*tolist"),
        (np.complex64(1), r"numpy\.complex64"),
        (np.datetime64("NaT", "s"), r"numpy\.datetime64"),
        (np.datetime64(1, "ns"), r"numpy\.datetime64"),
        (np.timedelta64(1, "Y"), r"numpy\.timedelta64"),
    ]:
        with pytest.raises(BadArguments, match=said):
            work.enqueue([value])
