"""What the index shows of a waiting job that a merged call, a deployment or `dibs retry` has changed."""

import json
from contextlib import closing

import pytest

from dibs.brokers.rabbitmq.ledger.entries import Merged, Replayed
from dibs.brokers.rabbitmq.ledger.index.index import Index
from dibs.model.headers import SNOOZE_REASON, SNOOZES, TAGS
from tests.support.indexes import info, tell
from tests.support.rabbitmq.entries import NOW, enqueue_entry, over

SNOOZED = json.dumps({SNOOZES: 1, SNOOZE_REASON: "not yet"})


@pytest.fixture(params=[1, 100], ids=["one by one", "in one batch"])
def shown_after(request, tmp_path):
    def show(*entries):
        with closing(Index(tmp_path / "index", "s")) as index:
            tell(index, [enqueue_entry("j"), *entries], at_a_time=request.param)
            return info(index, "j")

    return show


def change(at, **call):
    return Merged("j", "j", at, None, 4, None, enqueue_entry("j", **call) if call else None)


def replay(at):
    return [over("j", "dead", at=at, reason="failed"), Replayed(["j"], "a", at + 1)]


def snooze_and_deployment(at):
    return [over("j", "retry", at=at, is_snooze=True, snoozes=(1, "not yet")), change(at + 1, headers=SNOOZED)]


@pytest.mark.parametrize("later", [[], [change(NOW + 30)]], ids=["deployment", "and retry"])
def test_a_replayed_job_keeps_its_new_snoozes_through_a_deployment(shown_after, later):
    job = shown_after(*replay(NOW + 10), *snooze_and_deployment(NOW + 20), *later)

    assert (job.snoozes, job.snooze_reason) == (1, "not yet")


def test_a_replay_resets_the_snoozes_from_before_a_deployment(shown_after):
    job = shown_after(*snooze_and_deployment(NOW + 10), *replay(NOW + 20))

    assert (job.snoozes, job.snooze_reason) == (0, None)


def test_a_change_of_the_time_keeps_the_arguments_and_tags_of_an_earlier_change(shown_after):
    debounced = change(NOW + 10, body=b'{"args":[2]}', headers=json.dumps({TAGS: {"shop": "7"}}))

    job = shown_after(debounced, change(NOW + 20))

    assert (job.body, job.tags) == (b'{"args":[2]}', {"shop": "7"})
