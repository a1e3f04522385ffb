"""The supervisor's end of the socket and the permits. The test plays the executor."""

from contextlib import closing

import pytest

from dibs.model.message import Delivery, Message
from dibs.system import permits
from dibs.worker.frames import FrameReader, RecycleRequest, pack
from dibs.worker.supervisor.executors.link import Channels, Link

JOB = Message(body=b"", queue="q", id="a", task="t")


@pytest.fixture
def channels():
    return Channels()


@pytest.fixture
def link(channels):
    with closing(Link(channels)) as made:
        yield made


def post(link, *numbers, job=JOB):
    link.post_starts(numbers[0], [Delivery(message=job, receipt=None)] * len(numbers), body_bytes=0, may_hold=False)


def test_the_jobs_whose_permits_are_unused_or_unsent_are_recalled(link, channels):
    post(link, 1, 2)
    link.flush()
    permits.take(channels.permits, 1)
    post(link, 3)

    assert link.revoke_permits() == 2
    assert link.revoke_permits() == 0


def test_a_job_after_a_recall_has_another_epoch(link, channels):
    post(link, 1)
    link.revoke_permits()
    post(link, 2)

    link.flush()

    assert [batch.epoch for batch in FrameReader().feed(channels.theirs.recv(4096))] == [0, 1]
    assert permits.take(channels.permits, 9) == b"\1"


def test_frames_wait_while_the_socket_is_full_and_are_dropped_when_it_closes(link, channels):
    post(link, 1, job=Message(body=bytes(8_000_000), queue="q", id="a", task="t"))

    assert link.flush()
    assert link.has_unsent
    channels.theirs.close()
    assert not link.flush()
    assert not link.has_unsent


def test_the_last_frames_are_read_before_the_silence(link, channels):
    channels.theirs.sendall(pack((RecycleRequest(),)))
    channels.theirs.close()

    assert link.read(is_ready=True) == [RecycleRequest()]
    assert link.read(is_ready=True) == []
    assert link.is_silent
