"""How a debounced call is merged into the waiting job."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from dibs.model import merging
from dibs.model.headers import SCHEDULE
from dibs.model.keys import LONGEST, Keys, read_keys, with_keys
from dibs.model.merging import (
    bring_forward,
    is_debounced_late,
    mark_replay,
    refresh,
    shares_content,
    start_debounce,
)
from dibs.model.message import Message

NOW = 1_700_000_000_000
KEYS = Keys(unique="ab", debounce=5000, max_wait=20_000)


def tick(**fields):
    return with_keys(Message(body=b"tick", queue="default", id="tick", **fields), KEYS)


def call(at, keys=KEYS, **fields):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(merging, "now_ms", lambda: NOW + at)
        return start_debounce(with_keys(Message(body=b"%d" % at, queue="default", id=str(at), **fields), keys))


@settings(max_examples=50, deadline=None)
@given(st.lists(st.integers(0, 30_000), max_size=8).map(sorted))
def test_the_last_call_gives_the_arguments_and_the_first_bounds_the_wait(times):
    job, last = call(0), 0

    for last in times:
        job = bring_forward(job, call(last))

    assert (job.id, job.body, job.due) == ("0", b"%d" % last, NOW + min(last + 5000, 20_000))


def test_the_job_gets_the_headers_and_the_limit_key_of_the_call_without_a_warning():
    first = call(0, replace(KEYS, limit="api", by="01", queues=("default", "other")), headers={"a": 1, "b": 1})
    last = call(1, replace(KEYS, limit="api", by="02", fair="03"), headers={"a": 2})

    job = bring_forward(first, last)

    assert (job.headers["a"], "b" in job.headers) == (2, False)
    assert read_keys(job.headers) == replace(read_keys(last.headers), first_call=NOW, queues=("default", "other"))


def test_a_retry_takes_the_arguments_and_keeps_its_time():
    job = bring_forward(replace(call(0), attempt=2, due=NOW + 6000), call(4000))

    assert (job.body, job.due, job.attempt) == (b"4000", NOW + 6000, 2)


def test_a_refreshed_job_keeps_all_but_its_content():
    job = replace(call(0, replace(KEYS, follows="other"), priority=1), attempt=2)

    keys = replace(read_keys(job.headers), called=NOW + 4000)
    assert refresh(job, call(4000, priority=9)) == with_keys(replace(job, body=b"4000"), keys)


def test_only_jobs_of_a_known_age_share_their_content():
    def shares(job):
        return shares_content(read_keys(job.headers))

    late, replay = replace(KEYS, is_late=True), mark_replay(call(0))

    assert all(map(shares, [call(0), tick(), call(0, late), bring_forward(replay, call(1))]))
    assert not any(map(shares, [replay, call(0, replace(KEYS, is_member=True))]))
    assert is_debounced_late(late)
    assert not is_debounced_late(read_keys(call(0, late).headers))


def test_a_delayed_call_counts_as_made_at_its_time():
    delayed = call(0, due=NOW + 60_000)

    assert (delayed.due, bring_forward(delayed, call(1)).due) == (NOW + 65_000, NOW + 5001)
    assert bring_forward(call(1), delayed).due == NOW + 20_001
    assert call(0, due=NOW + LONGEST).due == NOW + LONGEST


def test_a_tick_does_not_wait_and_only_its_own_job_names_the_schedule():
    scheduled = tick(headers={SCHEDULE: "hourly"})

    forward, postponed = bring_forward(call(0), scheduled), bring_forward(scheduled, call(0))

    assert (forward.due, forward.body, SCHEDULE in forward.headers) == (None, b"tick", False)
    assert (postponed.due, postponed.body, postponed.headers[SCHEDULE]) == (NOW + 5000, b"0", "hourly")


def test_a_member_of_a_flow_does_not_wait():
    assert call(0, replace(KEYS, is_member=True)).due is None
