"""Pending, released and stalled jobs in the index of RabbitMQ's ledger, whatever the order of their entries."""

from contextlib import closing
from itertools import permutations

import msgspec
import pytest

from dibs.brokers.rabbitmq.ledger.entries import Awaiting, Dropped, FanOut, Purged, Replayed
from dibs.brokers.rabbitmq.ledger.index.index import Index
from dibs.ledger.job_info import Progress
from tests.support.indexes import info, tell
from tests.support.rabbitmq.entries import NOW, enqueue_entry, over

GATED = '{"dibs-gated":true}'
LATER = NOW + 3_600_000


def pending(job, done, *, at, version=1):
    return Awaiting(job, version, at, True, msgspec.json.encode(Progress(done, 2)))


def stalled(job, at):
    return over(job, "dead", at=at, reason="dependency", error="why", started=None, ended=None)


@pytest.fixture
def in_any_order(tmp_path):
    """Return a function that gives each order of some entries to another job, and returns what all of them show."""

    def look(make, show):
        with closing(Index(tmp_path / "index.db", "s")) as index:
            shown = []
            for number, order in enumerate(permutations(range(len(make(""))))):
                said = make(job := str(number))
                tell(index, [said[place] for place in order], at_a_time=1)
                shown.append(show(info(index, job)))
        assert shown == [shown[0]] * len(shown)
        return shown[0]

    return look


def test_a_pending_job_shows_its_newest_progress_and_survives_a_purge(in_any_order):
    def make(job):
        return [enqueue_entry(job, headers=GATED), pending(job, 0, at=0), pending(job, 1, at=NOW), Purged("a", LATER)]

    assert in_any_order(make, lambda job: (job.status, job.progress, job.due)) == ("pending", Progress(1, 2), None)


def test_a_released_job_shows_its_arguments_and_its_time(in_any_order):
    def make(job):
        released = Awaiting(job, 1, NOW - 5000, False, due=LATER, body=b"filled")  # the leader's clock is behind
        return [enqueue_entry(job, headers=GATED), pending(job, 0, at=0), released]

    shown = in_any_order(make, lambda job: (job.status, job.due, job.body, job.progress))

    assert shown == ("delayed", LATER, b"filled", None)


def test_a_stalled_job_is_pending_again_after_a_replay(in_any_order):
    def make(job):
        again = [Replayed([job], "a", NOW + 9), pending(job, 1, at=NOW + 9)]
        return [enqueue_entry(job, headers=GATED), stalled(job, NOW + 5), *again]

    assert in_any_order(make, lambda job: (job.status, job.reason, job.error)) == ("pending", None, None)


def test_a_release_voids_a_stall_without_a_replay_entry(in_any_order):
    def make(job):
        stalls = [stalled(job, NOW + 5), stalled(job, NOW + 6)]
        return [*stalls, Awaiting(job, 1, NOW + 9, False), over(job, at=NOW + 20, result=b"7")]

    assert in_any_order(make, lambda job: (job.status, job.reason, job.result)) == ("done", None, b"7")


def test_a_stalled_job_stays_when_the_dead_letters_of_its_queue_are_dropped(in_any_order):
    def make(job):
        return [enqueue_entry(job, headers=GATED), stalled(job, NOW + 5), Dropped(None, "a", NOW + 9)]

    assert in_any_order(make, lambda job: (job.status, job.reason)) == ("dead", "dependency")


def test_a_job_that_fanned_out_is_pending_and_keeps_its_run(in_any_order):
    def make(job):
        fanned_out = FanOut(*msgspec.structs.astuple(over(job, "fan-out", headers=GATED)))
        return [enqueue_entry(job), Awaiting(job, 1, NOW, False), fanned_out, pending(job, 0, at=0, version=2)]

    shown = in_any_order(make, lambda job: (job.status, job.attempt, [run.outcome for run in job.runs]))

    assert shown == ("pending", 1, ["fan-out"])
