"""When a claim offers spares, waits, backs off and avoids a key."""

from dibs.brokers.sql.gate.crowding import Crowding
from dibs.brokers.sql.gate.table import Locked

NOW = 1_000_000


def claim(crowding, now, *, first=0, gets=(), has_ungated=False):
    """Offer twenty jobs of one key. Return the ms that the claim may wait, and the keys to avoid."""
    crowding.begin(has_ungated=has_ungated, is_avoiding=False)
    offer = crowding.offer({seq: ["key"] for seq in range(first, first + 20)}, 1, now)
    locked = Locked(set(gets), set() if gets else {"key"}, [], {})
    return offer.patience, set(crowding.learn(offer, locked, now))


def test_spares_follow_the_lost_jobs_and_end_when_the_worker_is_alone():
    crowding = Crowding()

    claim(crowding, NOW, gets=[10])
    assert crowding.spares == 28
    for seq in range(20):
        claim(crowding, NOW, first=seq, gets=[seq])

    assert (crowding.spares, crowding.backoff_left(NOW)) == (0, 0)


def test_a_key_whose_jobs_keep_starting_is_never_avoided():
    crowding = Crowding()

    for step in range(10):
        now = NOW + step * 1000
        assert claim(crowding, now, first=step) == (50, set())

    assert 300 <= crowding.backoff_left(now) <= 600
    assert crowding.backoff_left(now - 3_600_000) == 0  # the clock was set back
    claim(crowding, now + 1000, first=50, gets=[50])
    assert not crowding.has_backed_off


def test_a_frozen_holder_is_avoided_and_costs_a_tenth_of_the_time():
    crowding = Crowding()

    waits, avoided = zip(*(claim(crowding, NOW + ms) for ms in range(0, 10_000, 100)), strict=True)

    assert sum(waits) <= 1050
    assert avoided == (set(),) * 5 + ({"key"},) * 95


def test_a_frozen_holder_is_avoided_although_better_jobs_keep_arriving():
    crowding = Crowding()

    for step in range(1, 5):
        claim(crowding, NOW + step * 200, first=step * 100, gets=[step * 100])
        _, avoided = claim(crowding, NOW + step * 200)

    assert avoided == {"key"}


def test_beside_ungated_jobs_only_a_job_that_was_passed_over_waits_and_seldom():
    crowding = Crowding()

    waits = [
        claim(crowding, NOW + seq, first=seq, gets=gets, has_ungated=True)[0]
        for seq in range(3)
        for gets in ((), [seq])
    ]

    assert waits == [0, 50, 0, 0, 0, 0]
