"""How the last poll and the last claim decide the next claim."""

import pytest

from dibs.brokers.sql.consumer.claim import ClaimState
from dibs.brokers.sql.job_table import QueueHead

NOW = 1000


def head(queue="a", *, has_ready=1, due=None, has_parked=0, has_pauses=0):
    return QueueHead(queue, has_ready, due, has_parked, has_pauses)


def test_a_poll_finds_the_ready_queues_and_the_next_time():
    state = ClaimState()
    heads = [head("ready"), head("due", has_ready=0, due=NOW), head("later", has_ready=0, due=NOW + 5)]

    assert state.on_poll(heads, [NOW + 9], NOW) == (["ready", "due"], ["due"])
    assert state.due == NOW + 5
    state.on_poll(heads, [NOW + 1], NOW)
    assert state.due == NOW + 1


@pytest.mark.parametrize("other", [{}, {"due": NOW}, {"has_parked": 1}, {"has_pauses": 1}, {"has_ready": 1}], ids=str)
def test_only_plain_jobs_of_one_queue_allow_an_exchange(other):
    state = ClaimState()

    state.on_poll([head("a", **{"has_ready": 0, **other}), head("b")], [], NOW)
    state.on_claim(has_room=False, is_idle=True, has_more=True)

    assert state.may_exchange == (not other)
    assert state.has_pauses == ("has_pauses" in other)
    assert (state.is_unsure, state.was_idle) == (False, False)


@pytest.mark.parametrize(("is_idle", "has_more"), [(True, False), (True, True), (False, False)])
def test_a_worker_with_room_waits_only_if_it_will_be_woken_and_nothing_is_left(is_idle, has_more):
    state = ClaimState()
    state.on_poll([head()], [], NOW)

    state.on_claim(has_room=True, is_idle=is_idle, has_more=has_more)

    assert state.is_unsure == ((is_idle, has_more) != (True, False))
    assert state.was_idle == is_idle


def test_a_worker_waits_after_an_exchange_that_leaves_room():
    state = ClaimState()
    state.on_claim(has_room=True, is_idle=False, has_more=False)

    state.on_exchange(has_room=True, due=NOW)

    assert (state.is_unsure, state.was_idle, state.may_exchange, state.due) == (False, True, True, NOW)


@pytest.mark.parametrize("has_room", [True, False])
def test_history_to_delete_hurries_only_a_worker_with_room(has_room):
    state = ClaimState()
    state.on_claim(has_room=has_room, is_idle=True, has_more=False)

    state.on_more_to_delete()

    assert state.is_unsure == has_room
