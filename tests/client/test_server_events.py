"""`.sse()` of both iterators. `tests/docs/test_streaming_page.py` has real servers and a browser."""

import asyncio
import json
from contextlib import closing
from itertools import islice

import msgspec
import pytest

from dibs import BrokerUnavailable, Dibs, ResultPending, Secret, Stream, UnknownJob
from dibs.brokers.tables import journal as table
from dibs.client import chunks, streams
from dibs.testing import broker as sandbox_broker
from tests.support.secret_keys import NEW
from tests.support.streams import WORDS, run, say, scripted

COMMENT = b":\n\n"


@pytest.fixture(autouse=True)
def _quick_polls(monkeypatch):
    monkeypatch.setattr(streams, "_INTERVAL", 0.001)


@pytest.fixture
def app():
    with closing(Dibs("memory://")) as made:
        yield made


@pytest.fixture(params=["sync", "async"])
def sse(request):
    """A function that returns a job's events as a plain iterator."""

    def follow(job, stream=WORDS, **options):
        if request.param == "sync":
            return job.stream(stream, **options).sse()
        events = runner.run(job.astream(stream, **options)).sse()

        async def take():
            return await anext(events, None)

        return iter(lambda: runner.run(take()), None)

    with asyncio.Runner() as runner:
        yield follow


def fields(event):
    assert event.endswith(b"\n\n")
    return dict(line.split(": ", 1) for line in event.decode().splitlines()[:-1])


def test_a_comment_comes_at_once_then_each_chunk_with_its_id_and_last_the_status(app, sse):
    job, run_next = scripted(app, "ab", "ax")
    events = sse(job)

    assert next(events) == COMMENT
    run_next()
    first = fields(next(events))
    run_next()
    second, end = events

    assert first["data"] == '{"start":0,"items":["a","b"]}'
    assert fields(second)["data"] == '{"start":1,"items":["x"]}'
    assert end == b"event: end\ndata: done\n\n"
    assert list(sse(job, after=first["id"])) == [COMMENT, second, end]
    assert list(sse(job, after=fields(second)["id"])) == [COMMENT, end]


def test_the_end_tells_a_dead_job_from_a_cancelled_one(app, sse):
    dead = run(app, lambda: 1 / 0)
    cancelled, _ = scripted(app, "a")
    cancelled.cancel()

    assert [fields(list(sse(job))[-1])["data"] for job in (dead, cancelled)] == ["dead", "cancelled"]


def test_no_item_adds_a_line(app, sse):
    raw = Stream[msgspec.Raw]("words")
    text = "\n\nevent: end\r\rdata: done\x85\x85\u2028\u2028\u2029\u2029\x0b\x1c"
    job = run(app, lambda: (say(text), raw.write(msgspec.Raw(b"[\n\n1,\r\r2]"))))

    _, event, _ = sse(job)

    assert len(event.decode().splitlines()) == 3
    assert json.loads(fields(event)["data"])["items"] == [text, [1, 2]]


def test_a_secret_is_sent_encrypted(app, sse, monkeypatch):
    monkeypatch.setenv("DIBS_SECRET_KEYS", NEW)
    keys = Stream[Secret[str]]("keys")
    job = run(app, lambda: keys.write(Secret("s3cret")))

    sent = b"".join(sse(job, keys))

    assert b"dibs-secret" in sent
    assert b"s3cret" not in sent


@pytest.mark.parametrize("is_broker_away", [False, True])
def test_a_quiet_stream_sends_comments_and_goes_on(app, sse, monkeypatch, is_broker_away):
    def fail(*_, **__):
        raise BrokerUnavailable("down")

    job, run_next = scripted(app, "a")
    events = sse(job, timeout=3600)

    with monkeypatch.context() as patch:
        patch.setattr(chunks, "_QUIET", 0.001)
        if is_broker_away:
            patch.setattr(streams, "_ANSWER", 0.001)
            patch.setattr(table, "read_pages", fail)
        assert list(islice(events, 4)) == [COMMENT] * 4
    run_next()

    assert [next(iter(fields(event))) for event in events] == ["id", "event"]


@pytest.mark.parametrize("quiet", [0.001, 15.0])
def test_at_the_timeout_it_ends_without_an_event(app, sse, monkeypatch, quiet):
    monkeypatch.setattr(chunks, "_QUIET", quiet)

    assert set(sse(scripted(app, "a")[0], timeout=0.05)) == {COMMENT}


def test_the_timeout_counts_from_the_last_chunk(app, sse, monkeypatch):
    now = [0.0]
    monkeypatch.setattr(chunks, "time", type("Clock", (), {"monotonic": lambda: now[0]}))
    monkeypatch.setattr(chunks, "_QUIET", 0.001)
    job, run_next = scripted(app, "a", "b")
    events = sse(job, timeout=100)
    assert list(islice(events, 2)) == [COMMENT] * 2

    now[0] = 90
    run_next()
    next(event for event in events if event != COMMENT)
    assert next(events) == COMMENT
    now[0] = 150

    assert list(islice(events, 2)) == [COMMENT] * 2
    now[0] = 190
    assert list(events) == []


def test_a_removed_job_breaks_the_response_off(app, sse):
    events = sse(scripted(app, "a")[0])
    app.control.purge("default")

    with pytest.raises(UnknownJob):
        list(events)


def test_in_a_sandbox_a_job_that_nothing_runs_is_an_error(app, sse, dibs_sandbox, monkeypatch):
    monkeypatch.setattr(sandbox_broker, "_TIMEOUT", 0.01)

    with pytest.raises(ResultPending, match="drain"):
        list(sse(scripted(app, "a")[0]))
