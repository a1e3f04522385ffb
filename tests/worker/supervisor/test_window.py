"""How much an executor may hold ahead: earned by short jobs, lost by the first long one."""

from types import SimpleNamespace

import pytest

from dibs.model.message import Delivery, Message
from dibs.worker.executor.ipc import HOLD_SECONDS
from dibs.worker.frames import Setup
from dibs.worker.supervisor.executors import handle
from dibs.worker.supervisor.executors.handle import ExecutorHandle
from dibs.worker.supervisor.prefetch import MOST, RECALL_AFTER, PrefetchWindow, most_held

DELIVERY = Delivery(message=Message(body=b"", queue="q", id="a", task="t"), receipt="a")


def end_jobs(window: PrefetchWindow, count: int, *, gap: float) -> None:
    """Let so many jobs end, so many seconds apart."""
    for _ in range(count):
        window.advance(window.progress + gap)


def test_at_first_nothing_is_held_ahead() -> None:
    assert PrefetchWindow(4).size == 4


def test_it_grows_while_jobs_are_short() -> None:
    window = PrefetchWindow(1)

    end_jobs(window, 3000, gap=0.00001)

    assert window.size == MOST


def test_jobs_that_are_reported_together_have_the_rate_at_which_they_ended() -> None:
    window = PrefetchWindow(1)
    end_jobs(window, 3000, gap=0.00001)

    for _ in range(20):  # a turn of the supervisor each, in which it recorded the 200 before
        window.advance(window.progress + 0.003, 200)

        assert window.size == MOST


def test_a_few_short_jobs_prove_nothing() -> None:
    window = PrefetchWindow(1)

    end_jobs(window, 7, gap=0.00002)

    assert window.size == 1


def test_one_long_job_ends_it() -> None:
    window = PrefetchWindow(2)
    end_jobs(window, 1000, gap=0.00002)

    end_jobs(window, 1, gap=0.2)

    assert window.size == 2


def test_jobs_whose_ends_were_reported_late_and_together_were_not_long() -> None:
    window = PrefetchWindow(2)
    end_jobs(window, 1000, gap=0.00002)

    window.advance(window.progress + 0.06, ends=32)
    after_a_lull = window.size
    window.advance(window.progress + 0.06, ends=2)

    assert after_a_lull > 8
    assert window.size == 2


def test_ends_that_are_reported_together_prove_what_each_of_them_does() -> None:
    alone, together = PrefetchWindow(1), PrefetchWindow(1)

    for _ in range(6):
        end_jobs(alone, 32, gap=0.0002)
        together.advance(together.progress + 32 * 0.0002, ends=32)

        assert together.size == alone.size


def test_long_and_short_in_turn_never_hold_anything_ahead() -> None:
    window = PrefetchWindow(1)

    for _ in range(100):
        end_jobs(window, 1, gap=0.2)
        end_jobs(window, 1, gap=0.001)

        assert window.size == 1


def test_what_is_held_ahead_is_done_within_a_moment() -> None:
    for gap in (0.0001, 0.0005, 0.001, 0.002, 0.004):
        window = PrefetchWindow(8)

        end_jobs(window, 2000, gap=gap)

        assert (window.size - 8) * gap <= 0.021


@pytest.mark.parametrize(("gap", "ahead"), [(0.0102, 2), (0.012, 1), (0.019, 1), (0.021, 0)])
def test_two_jobs_of_a_little_over_10_ms_are_prefetched(gap, ahead):
    window = PrefetchWindow(1)

    end_jobs(window, 200, gap=gap)

    assert window.size == 1 + ahead


@pytest.mark.parametrize(("gap", "keeps_room"), [(0.002, True), (0.02, False)])
def test_a_window_keeps_the_room_that_is_being_claimed_unless_it_is_far_too_large(gap, keeps_room):
    window = PrefetchWindow(1)
    end_jobs(window, 3000, gap=0.0001)
    before = window.size

    end_jobs(window, 3, gap=gap)

    assert window.size < before
    assert (window.size == before - 3) == keeps_room


def test_what_is_ahead_of_a_long_job_is_stale_and_what_fills_the_slots_is_not() -> None:
    window = PrefetchWindow(2)
    window.begin(100.0)

    assert not window.is_stale(2, 200.0)
    assert not window.is_stale(3, 100.0 + RECALL_AFTER / 2)
    assert window.is_stale(3, 100.0 + RECALL_AFTER)
    assert window.timeout(2, 100.0) is None
    assert window.timeout(3, 100.0) == pytest.approx(RECALL_AFTER)


@pytest.fixture
def executor():
    made = ExecutorHandle(Setup("tests.crash.tasks:app", "memory://", 2))
    yield made
    made.process.kill()
    made.process.reap(is_waiting=True)
    made.close()


def test_an_idle_slot_beside_a_long_job_does_not_count_as_a_slow_job(executor):
    executor.start(iter([1]), [DELIVERY])
    executor.window.progress = long_ago = executor.window.progress - 60

    executor.start(iter([2]), [DELIVERY])

    assert executor.window.progress > long_ago


def test_before_a_long_job_an_outcome_waits_for_25_ms_at_most_and_the_jobs_behind_it_for_40(executor, monkeypatch):
    clock = SimpleNamespace(monotonic=lambda: 0.0)
    monkeypatch.setattr(handle, "time", clock)
    executor.start(iter(range(4)), [DELIVERY] * 4)
    read_at = executor.mirror_due

    clock.monotonic = lambda: read_at
    executor.finish(0)
    executor.advance(with_mirror=True)

    assert HOLD_SECONDS < read_at < 0.025
    assert executor.window.progress == pytest.approx(HOLD_SECONDS)  # a later end would have sent the batch
    assert executor.window.is_stale(3, 0.04)


def test_outcomes_accumulate_until_a_quarter_of_the_prefetched_jobs_have_ended():
    window = PrefetchWindow(8)
    end_jobs(window, 1000, gap=0.00002)

    assert window.slack(8 + 100, window.progress) == pytest.approx(25 * 0.00002)
    assert window.slack(8 + 100, window.progress + 0.001) < 0  # the last turn took that long


def test_prefetched_jobs_are_stale_if_the_jobs_before_them_have_become_slower():
    window = PrefetchWindow(1)
    window.begin(100.0)

    end_jobs(window, 10, gap=0.01)
    at_first = window.is_stale(1000, window.progress)
    end_jobs(window, 20, gap=0.01)

    assert not at_first
    assert window.is_stale(980, window.progress)


def test_rabbitmq_gets_a_narrower_window_because_it_delivers_any_number_of_bytes():
    assert [most_held(url) for url in ("sqlite:///a.db", "postgresql:///a", "amqp://a")] == [1024, 1024, 256]


def test_large_jobs_narrow_the_window_but_leave_the_slots():
    window = PrefetchWindow(3)
    window.size, window.most_bytes = 500, 1000

    assert [window.fitting(10, held_bytes) for held_bytes in (0, 10, 1000, 20_000)] == [500, 500, 13, 3]
    window.note_sizes(2, 4000)
    assert window.fitting(0, 0) == 3
