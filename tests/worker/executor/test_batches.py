"""Reports on their way from an executor to its supervisor: each arrives once, and in order."""

import os
from contextlib import closing

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dibs.model.message import Delivery, Message
from dibs.outcome import Done
from dibs.system import shared_memory
from dibs.worker import report_mirror
from dibs.worker.executor import ipc
from dibs.worker.executor.ipc import SupervisorLink
from dibs.worker.frames import Finished, FrameReader, RecycleRequest, TimerStarted
from dibs.worker.supervisor.executors.link import Channels, Link

pytestmark = pytest.mark.skipif(not hasattr(os, "O_TMPFILE"), reason="the mirror needs O_TMPFILE")

JOB = Message(body=b"", queue="q", id="a", task="t")


class Pair:
    """Both ends of a connection, with a mirror."""

    def __init__(self):
        self.channels = Channels()
        self.link = Link(self.channels)
        self.executor = SupervisorLink(os.dup(self.channels.theirs.fileno()), os.dup(self.channels.permits))
        self.memory = shared_memory.create(report_mirror.BYTES)
        self.link.mirror, self.executor._outbox.mirror = (
            report_mirror.Mirror(self.memory),
            report_mirror.Mirror(self.memory),
        )

    def send(self, count, *, may_hold=True):
        self.link.post_starts(0, [Delivery(message=JOB, receipt=None)] * count, body_bytes=0, may_hold=may_hold)
        self.link.flush()

    def assign(self, count, *, may_hold=True):
        self.send(count, may_hold=may_hold)
        self.executor.read()

    def batches(self, runs):
        """Run so many jobs, and return the sizes of the batches that arrive."""
        return [size for _ in range(runs) if self.run() and (size := len(self.read()))]

    def run(self, result=b"1"):
        number = self.executor.take().number
        self.executor.finish(number, Done(result))
        return Finished(number, Done(result))

    def read(self, *, with_mirror=False):
        return self.link.read(is_ready=True, with_mirror=with_mirror)

    def close(self):
        self.executor._close()
        self.link.close()
        os.close(self.memory)


@pytest.fixture(autouse=True, scope="module")
def patience():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ipc, "HOLD_SECONDS", 3600.0)
        yield


@pytest.fixture
def pair():
    with closing(Pair()) as made:
        yield made


def test_outside_a_backlog_each_outcome_is_sent_at_once(pair):
    pair.assign(3, may_hold=False)

    ended = pair.run()

    assert pair.read() == [ended]


@pytest.mark.parametrize(("jobs", "sizes"), [(3, [2, 1]), (12, [5, 3, 2, 1, 1]), (100, [100])])
def test_outcomes_leave_while_jobs_are_left_to_run_meanwhile_unless_the_jobs_are_very_many(pair, jobs, sizes):
    pair.assign(jobs)

    assert pair.batches(jobs) == sizes


def test_a_batch_goes_on_with_the_jobs_that_have_arrived_meanwhile(pair):
    pair.assign(100)
    pair.send(100)

    assert pair.batches(200) == [200]


def test_no_batch_is_larger_than_the_broker_allows(pair):
    pair.executor.largest_batch = 85
    pair.assign(256)

    assert pair.batches(256) == [85, 85, 85, 1]


def test_jobs_that_arrive_meanwhile_do_not_prolong_the_wait_of_an_outcome(pair, monkeypatch):
    monkeypatch.setattr(ipc, "monotonic", lambda: 0.0)
    pair.assign(100)
    pair.send(100)
    pair.batches(99)

    monkeypatch.setattr(ipc, "monotonic", lambda: ipc.HOLD_SECONDS)

    assert pair.batches(1) == [100]


def test_an_outcome_waits_only_for_its_time(pair, monkeypatch):
    monkeypatch.setattr(ipc, "HOLD_SECONDS", 0.0)
    pair.assign(3)

    ended = pair.run()

    assert pair.read() == [ended]


def test_the_outcomes_leave_when_the_other_jobs_were_recalled(pair):
    pair.assign(3)
    ended = pair.run()

    pair.link.revoke_permits()

    assert pair.executor.take() is None
    assert pair.read() == [ended]


def test_the_time_limit_of_a_job_that_hangs_is_in_the_mirror(pair):
    pair.assign(3)
    ended = pair.run()

    pair.executor.start_timer(began := TimerStarted(pair.executor.take().number, 1.0, None, "failed"))

    assert pair.read(with_mirror=True) == [ended, began]


def test_a_mirror_that_is_half_written_gives_nothing_and_loses_nothing(pair):
    pair.assign(3)
    ended = [pair.run(b"12345")]
    place = os.pread(pair.memory, 100, 0).index(b"12345")

    os.pwrite(pair.memory, b"9", place)
    torn = pair.read(with_mirror=True)
    os.pwrite(pair.memory, b"1", place)
    ended.append(pair.run())

    assert (torn, pair.read()) == ([], ended)


@given(st.lists(st.sampled_from(["short", "large", "huge", "frame", "read", "look"]), max_size=25))
def test_each_frame_arrives_once_and_in_order_whenever_the_mirror_is_read(steps):
    results = {"short": b"1", "large": bytes(report_mirror.BYTES // 3), "huge": bytes(report_mirror.BYTES)}
    sent, got = [], []
    with closing(Pair()) as pair:
        pair.assign(ipc.AMPLE_JOBS)

        for step in steps:
            if step == "frame":
                pair.executor.send(RecycleRequest())
                sent.append(RecycleRequest())
            elif step in results:
                sent.append(pair.run(results[step]))
            if step != "short":  # the socket has little room
                got += pair.read(with_mirror=step == "look")
        got += pair.read(with_mirror=True)

    assert got == sent


def test_large_bodies_do_not_share_a_frame(pair):
    large = Message(body=bytes(200_000), queue="q", id="a", task="t")

    pair.link.post_starts(1, [Delivery(message=large, receipt=None)] * 3, body_bytes=600_000, may_hold=False)

    assert [len(frame.messages) for frame in FrameReader().feed(pair.link._outbox)] == [1, 1, 1]


def test_a_python_without_memfd_create_has_a_mirror_too(monkeypatch):
    monkeypatch.delattr(os, "memfd_create", raising=False)
    with closing(Pair()) as pair:
        pair.assign(3)
        finished = pair.run()

        assert pair.read() == []
        assert pair.read(with_mirror=True) == [finished]
