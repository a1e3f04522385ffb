"""`app.jobs`: filters, pages, and the search by tag."""

import asyncio
import datetime as dt
import json
from contextlib import closing, suppress
from functools import partial

import msgspec
import pytest

from dibs import BadArguments, BadOption, Prefix, RetryIn, UnknownQueue, UsageError
from tests.conformance.asking import drain_until, found, paged, snapshot
from tests.support.waiting import receive, until


@pytest.fixture
def mail(app):
    @app.task(name="mail", tags=("order", "shop"), retries=0)
    def mail(order, shop=None):
        if shop == "broken":
            json.loads("")

    return mail


def enqueued(app, calls):
    ids = [job.id for job in app.enqueue_many(calls)]
    until(lambda: len(found(app, status=["ready", "done"], limit=1000)) == len(ids))
    return ids


def test_a_tag_matches_exactly_or_by_prefix_and_several_must_all_match(app, mail):
    a, b, c, d = enqueued(app, [mail.prepare(*each) for each in [(47, "x"), (4711, "y"), ("4711", "x"), (147,)]])

    assert found(app, tags={"order": 4711}) == [c, b]
    assert found(app, tags={"order": "47"}) == [a]
    assert found(app, tags={"shop": Prefix("")}) == paged(app, tags={"order": Prefix("47")}, limit=2) == [c, b, a]
    assert paged(app, tags={"order": Prefix("47"), "shop": "x"}, limit=1) == [c, a]
    assert found(app, tags={"shop": 47}) == found(app, tags={"order": 47}, task="other") == []
    assert paged(app, tags={}, queue=None, limit=3) == [d, c, b, a]
    assert [each.tags for each in asyncio.run(app.ajobs(limit=2)).jobs] == [
        {"order": "147"},
        {"order": "4711", "shop": "x"},
    ]


def test_every_character_of_a_tag_is_text(app, mail):
    texts = ["", "a", "A", "a%", "a_", "a*", "a\\*", "a*b", "a\0b", "a\U0010ffffz", "'\"<b>\x1b[2J", "[a]?"]
    ids = dict(zip(texts, enqueued(app, map(mail.prepare, texts)), strict=True))

    for text, job_id in ids.items():
        assert found(app, tags={"order": text}) == [job_id], text
    assert found(app, tags={"order": Prefix("a%")}) == [ids["a%"]]
    assert set(found(app, tags={"order": Prefix("a")})) == {ids[text] for text in texts if text.startswith("a")}


def test_no_text_widens_a_filter(app, mail):
    dead = mail.using(id="ann").enqueue("ann", "broken")
    drain_until(app, "dead", dead)
    waiting, own = mail.using(id="anna").enqueue("ann"), mail.enqueue("a*")
    until(lambda: len(found(app)) == 3)
    control = app.control

    for text in ("", "*", "an*", "%", "an_", "ANN", "ann ", "ann\0", "anna\0", "ann,anna", "mail\0", "default\0"):
        for filters in ({"tags": {"order": text}}, {"task": text}, {"queue": text}):
            for call in (partial(found, app), control.dead, control.replay, control.drop, control.cancel):
                with suppress(UsageError, UnknownQueue):
                    assert not call(**filters), (call, filters)
        for call in (control.dead, control.replay, control.drop, control.retry):
            with suppress(UsageError):
                assert not call(text), (call, text)

    assert found(app, tags={"order": "a*"}) == [own.id]
    assert asyncio.run(control.acancel(tags={"order": "a*"})) == 1
    assert (dead.status(), waiting.status()) == ("dead", "ready")


def test_a_prefix_cannot_be_stored_as_a_tag(mail):
    with pytest.raises(BadArguments, match="Prefix"):
        mail.using(tags={"user": Prefix("a")}).enqueue(1)


def test_filters_combine_and_a_record_has_aware_times_and_the_class_of_its_error(app, mail):
    good, bad = mail.enqueue(1), mail.enqueue(1, "broken")
    drain_until(app, "dead", bad)
    drain_until(app, "done", good)
    info = bad.info()

    assert found(app, status="dead", queue="default", task="mail", reason="failed", tags={"order": 1}) == [bad.id]
    assert found(app, since=3600) == found(app, since=dt.timedelta(hours=1)) == [bad.id, good.id]
    assert found(app, status="dead", since=info.ended_at) == [bad.id]
    assert found(app, status="dead", since=info.ended_at + dt.timedelta(milliseconds=1)) == []
    assert info.enqueued_at <= info.started_at == info.runs[0].started_at <= info.ended_at <= dt.datetime.now(dt.UTC)
    assert info.error_class == info.runs[0].error_class == "json.decoder.JSONDecodeError"
    assert (info.due_at, info.expires_at, good.info().error_class) == (None, None, None)


def test_running_jobs_are_found_by_tag_and_in_pages(app, mail):
    a, b, c = enqueued(app, [mail.prepare(1), mail.prepare(2), mail.prepare(1)])
    with closing(app.broker.consume(["default"], limit=3)) as consumer:
        consumer.show(snapshot("host:1", *receive(consumer, 3)))

        until(lambda: paged(app, status="running", limit=2) == [c, b, a])
        until(lambda: paged(app, status="running", tags={"order": 1}, limit=1) == [c, a])


def test_tags_that_a_worker_adds_are_indexed(app, mail):
    job = mail.using(headers={"tenant": "t"}).enqueue(None)
    with closing(app.broker.consume(["default"], limit=1)) as consumer:
        (held,) = receive(consumer, 1)
        tagged = msgspec.structs.replace(held.message, headers={"tenant": "t", "dibs-tags": {"order": "1"}})

        consumer.settle([(held, RetryIn(0, tagged))])

    until(lambda: found(app, tags={"order": 1}) == [job.id])
    until(lambda: job.info().headers == {"tenant": "t"})


def test_the_tags_and_headers_of_a_private_job_are_neither_shown_nor_searched(app, world):
    fail = app.task(name="fail", private=True, retries=0)(lambda: 1 / 0)
    job = fail.using(tags={"mail": "secret"}, headers={"token": "secret"}).enqueue()
    drain_until(app, "dead", job)

    assert "secret" not in repr([job.info(), app.jobs(), list(job.watch())])
    assert found(app, tags={"mail": Prefix("")}) == found(app, tags={"mail": ""}) == []
    assert world.name != "rabbitmq" or "secret" not in repr(world.recorded())


def test_invalid_arguments_are_refused_by_name(app):
    invalid = {
        "after": ["x", "", "-1", "9" * 19, "9" * 5000, 7],
        "limit": [0, -1, None, 1.5, True],
        "status": ["failed", ["dead", None], 3],
        "since": [-1, "1h", 1.8e9, float("nan"), dt.datetime.fromisoformat("2026-01-01")],
        "tags": ["order=1", {"order": None}, {"a=b": 1}, {1: 1}, {"order": object()}, {"order": "\ud800"}],
        "queue": [7, "\ud800"],
        "timeout": [-1],
        "state": ["dead"],
    }
    for name, values in invalid.items():
        for value in values:
            with pytest.raises(BadOption, match="(?i)" + name.removesuffix("s")):
                app.jobs(**{name: value})
