"""Debounced unique jobs, on every broker."""

from contextlib import closing

import pytest

from dibs import Dead, Done, Header, Limit, Released, Unique
from dibs.model.message import now_ms
from tests.conformance.asking import found, life
from tests.conformance.gated import Shop
from tests.support.waiting import until

HOUR = 3600
HOUR_MS = HOUR * 1000
#: In ms. The clocks of the test and of the broker are both rounded.
ROUNDING = 2


@pytest.fixture
def shop(app):
    with closing(Shop(app)) as made:
        yield made


def debounced(shop, debounce, max_wait=None, **options):
    return shop.task("index", unique=Unique(by="key", debounce=debounce, max_wait=max_wait), **options)


def later():
    """Return a time that is clearly after all earlier calls."""
    time = now_ms() + 20
    until(lambda: now_ms() > time + ROUNDING)
    return time


def test_each_call_postpones_the_job(shop):
    index, before = debounced(shop, HOUR), now_ms() - ROUNDING
    job = index.enqueue(7)
    shop.has("index", delayed=1)
    assert life(shop.app.broker, job.id, bool).due >= before + HOUR_MS
    before = later()

    shop.has_merged(index.enqueue(7), job)

    shop.until(lambda: job.info().due >= before + HOUR_MS)
    assert job.info().due <= now_ms() + HOUR_MS + ROUNDING
    assert job.status() == "delayed"
    assert shop.starts_nothing()


def test_steady_calls_postpone_the_job_only_until_max_wait(shop):
    index, before = debounced(shop, HOUR, max_wait=HOUR + 0.01), now_ms() - ROUNDING
    job = index.enqueue(7)
    shop.has("index", delayed=1)
    after = now_ms() + ROUNDING

    for _ in range(3):
        later()
        shop.has_merged(index.enqueue(7), job)

    shop.until(lambda: job.info().due >= before + HOUR_MS + 10)
    assert job.info().due <= after + HOUR_MS + 10


def test_the_last_call_gives_the_job_its_arguments_headers_and_tags(shop):
    index = debounced(shop, 0.05, max_wait=HOUR)
    shop.app.header("first", in_unique_key=False)
    shop.app.header("n", in_unique_key=False)
    job = index.using(headers={"first": 1, "n": 1}, tags={"first": 1, "n": 1}).enqueue(7, "first")
    index.enqueue(7, "second")
    before = now_ms() - ROUNDING

    last = index.using(headers={"n": 3}, tags={"n": 3}).enqueue(7, "last")

    shop.has_merged(last, job)
    got = shop.start(job).message
    assert now_ms() >= before + 50
    assert (got.json()["args"], got.headers["n"], got.tags) == ([7, "last"], 3, {"n": "3"})
    assert "first" not in got.headers
    shop.end(job, Done(b'"result"'))
    assert last.result(60) == job.result(60) == "result"


def test_a_waiting_job_is_found_by_the_tags_of_its_last_call(shop):
    index = debounced(shop, HOUR)
    job = index.using(tags={"n": 1}).enqueue(7)

    shop.has_merged(index.using(tags={"n": 2}).enqueue(7), job)

    shop.until(lambda: found(shop.app, tags={"n": 2}) == [job.id])
    assert job.info().tags == {"n": "2"}


@pytest.mark.parametrize("size", [1, 300_000])
def test_the_last_call_of_a_batch_wins(shop, size):
    index = debounced(shop, 0.01)

    job, _, last = shop.app.enqueue_many(index.prepare(7, letter * size) for letter in "abc")

    shop.has_merged(last, job)
    assert shop.start(job).message.json()["args"] == [7, "c" * size]
    shop.has("index", running=1)


def test_calls_during_a_run_cause_one_more_run_with_the_last_arguments(shop):
    index = debounced(shop, 0.01)
    shop.start(running := index.enqueue(7, "first"))

    following = index.enqueue(7, "second")
    shop.has_merged(index.enqueue(7, "last"), following)

    shop.has("index", running=1, waiting=1)
    assert shop.starts_nothing()
    shop.end(running)
    assert shop.start(following).message.json()["args"] == [7, "last"]
    shop.end(following)
    shop.has("index")


def test_a_call_does_not_move_a_pending_retry(shop):
    index = debounced(shop, 0.01)
    shop.start(job := index.enqueue(7))
    before = now_ms() - ROUNDING
    shop.fail(job, HOUR)
    shop.has("index", delayed=1)
    life(shop.app.broker, job.id, lambda info: info.attempt == 2 and info.status == "delayed")
    after = later()

    shop.has_merged(index.enqueue(7), job)

    assert shop.starts_nothing()
    assert before <= job.info().due - HOUR_MS < after


def test_a_retry_that_is_due_is_not_postponed_and_runs_with_the_last_arguments(shop):
    shop.start(job := debounced(shop, 0.01).enqueue(7, "first"))
    shop.fail(job, 0)
    shop.has("index", waiting=1)
    del shop.app.tasks["index"]

    shop.has_merged(debounced(shop, HOUR).enqueue(7, "last"), job)

    got = shop.start(job).message
    assert (got.json()["args"], got.attempt) == ([7, "last"], 2)


@pytest.mark.parametrize("end", ["failure", "release", "stop"])
def test_a_job_that_runs_again_has_the_content_of_a_call_during_its_run(shop, end):
    index, worker, text = debounced(shop, 0.01), shop.consume(), "new" * 100_000
    shop.app.header("old", in_unique_key=False)
    shop.start(job := index.using(headers={"old": 1}, tags={"n": 1}).enqueue(7, "old"), on=worker)
    following = index.using(tags={"n": 2}).enqueue(7, text)
    shop.has("index", running=1, waiting=1)

    if end == "failure":
        shop.fail(job, 0)
    elif end == "release":
        shop.end(job, Released())
    else:
        shop.stop(worker)

    shop.until(lambda: job.info().tags == {"n": "2"})
    runs = {}
    for _ in range(2):
        got = shop.start_next()
        runs[got.id] = got.attempt
        assert (got.json()["args"] == [7, text], got.tags, "old" in got.headers) == (True, {"n": "2"}, False)
        shop.end(got)
    assert runs == {job.id: 1 + (end == "failure"), following.id: 1}


def test_a_call_gives_its_arguments_to_the_retry_and_to_the_following_job(shop):
    index = debounced(shop, 0.01)
    shop.start(job := index.enqueue(7, "first"))
    following = index.using(delay=HOUR).enqueue(7, "second")
    shop.has("index", running=1, delayed=1)
    shop.fail(job, 2 * HOUR)
    shop.has("index", delayed=2)

    shop.has_merged(index.using(tags={"n": 3}).enqueue(7, "last"), following)

    shop.until(lambda: sorted(found(shop.app, tags={"n": 3})) == sorted([job.id, following.id]))
    assert shop.start(following).message.json()["args"] == [7, "last"]
    shop.has("index", running=1, delayed=1)


def test_a_retry_takes_the_limit_key_of_the_newer_arguments(shop):
    index = debounced(shop, 0.01, limit=Limit("one", running=1).by("note"))
    shop.start(index.enqueue(1, "full"))
    shop.start(job := index.enqueue(7, "free"))
    index.enqueue(7, "full")
    shop.has("one", running=2, waiting=1)

    shop.fail(job, 0)

    shop.has("one", running=1, waiting=2)
    assert shop.starts_nothing()


def test_a_replay_keeps_its_arguments_and_gives_them_to_no_other_job(shop):
    index = debounced(shop, 0.01)
    shop.start(dead := index.enqueue(7, "old"))
    shop.end(dead, Dead("failed", ""))
    shop.has("index")
    shop.start(job := index.enqueue(7, "new"))
    shop.until(lambda: shop.app.control.replay(dead.id) == 1)
    shop.has("index", running=1, waiting=1)

    shop.fail(job, 0)

    assert shop.start(dead).message.json()["args"] == [7, "old"]
    shop.end(dead)
    assert shop.start(job).message.json()["args"] == [7, "new"]


def test_a_job_that_waits_for_its_limit_still_takes_the_last_arguments(shop):
    index = debounced(shop, 0.01, limit=Limit("one", running=1))
    shop.start(holder := index.enqueue(1))
    job = index.enqueue(7, "first")
    shop.has("one", running=1, waiting=1)

    shop.has_merged(index.enqueue(7, "last"), job)

    shop.end(holder)
    assert shop.start(job).message.json()["args"] == [7, "last"]


def test_the_last_arguments_bring_their_own_limit_key(shop):
    index = debounced(shop, 0.01, limit=Limit("one", running=1).by("note"))
    shop.start(index.enqueue(1, "full"))
    job = index.enqueue(7, "free")

    shop.has_merged(index.enqueue(7, "full"), job)

    shop.has("one", running=1, waiting=1)
    assert shop.starts_nothing()
    shop.has_merged(index.enqueue(7, "free"), job)
    assert shop.start(job).message.json()["args"] == [7, "free"]


def test_a_header_in_the_key_keeps_tenants_apart(shop):
    index = shop.task("index", unique=Unique(by=("key", Header("tenant")), debounce=0.01))

    ours, theirs, again = (index.using(headers={"tenant": tenant}).enqueue(7) for tenant in "aba")

    shop.has_merged(again, ours)
    assert shop.start(ours, theirs)


def test_a_call_does_not_replace_the_arguments_of_a_member_of_a_flow(shop):
    index = debounced(shop, 0.01)
    member = index.prepare(7, "member")
    shop.plain.enqueue(member.output)
    shop.has("index", waiting=1)

    index.enqueue(7, "call")

    assert shop.start(member).message.json()["args"] == [7, "member"]
    shop.has("index", running=1, waiting=1)


def test_a_call_without_debounce_starts_the_waiting_job_with_its_arguments(shop):
    index = debounced(shop, HOUR)
    job = index.enqueue(7, "draft")

    shop.has_merged(index.using(debounce=0).enqueue(7, "final"), job)

    assert shop.start(job).message.json()["args"] == [7, "final"]
    index.enqueue(7, "next draft")
    shop.has("index", running=1, delayed=1)


def test_a_later_call_does_not_postpone_a_call_without_debounce(shop):
    index = debounced(shop, HOUR)
    job = index.using(debounce=0).enqueue(7, "final")

    shop.has_merged(index.enqueue(7, "autosave"), job)

    assert shop.start(job).message.json()["args"] == [7, "autosave"]
