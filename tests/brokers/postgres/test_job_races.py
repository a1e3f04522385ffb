"""Two transactions that want the same job, and commits that arrive out of order."""

import pytest

from dibs.brokers.postgres.tables import job_table
from dibs.brokers.sql.job_table import Cutoff
from dibs.errors import BrokerError
from dibs.model.message import now_ms
from dibs.outcome import Cancelled, Dead, Done, Released, RetryIn, Run
from tests.brokers.postgres.clerks import HOUR, ids, messages, new_clerk_fixture, race  # noqa: F401


def states(world):
    return dict(world.sql("SELECT id, state FROM dibs.dibs_jobs"))


def test_a_job_whose_transaction_commits_late_is_not_passed_over(new_clerk):
    producer, worker = new_clerk(), new_clerk()
    late, others = messages(), messages(3)

    with producer.uncommitted(lambda clerk: clerk.send(late)):
        worker.send(others)
        assert ids(worker.claim() + worker.claim()) == ids(others[:2])

    assert ids(worker.claim(5)) == ids([*late, others[2]])


def test_a_delayed_job_whose_transaction_commits_late_is_not_passed_over(new_clerk):
    producer, worker = new_clerk(), new_clerk()
    late = messages(due=now_ms() + HOUR * 1000)

    with producer.uncommitted(lambda clerk: clerk.send(late)):
        worker.send(messages(due=now_ms() + 9 * HOUR * 1000))
        assert worker.claim() == worker.claim() == []
    worker.clock.skew = 2 * HOUR * 1000

    assert ids(worker.claim(5)) == ids(late)


@pytest.mark.parametrize("is_delayed", [False, True])
def test_jobs_of_several_transactions_that_commit_between_two_claims_are_not_passed_over(new_clerk, is_delayed):
    older, newer, worker = new_clerk(), new_clerk(), new_clerk()
    first, second = (messages(due=now_ms() + hours * HOUR * 1000 if is_delayed else None) for hours in (1, 2))

    with older.uncommitted(lambda clerk: clerk.send(first)), newer.uncommitted(lambda clerk: clerk.send(second)):
        worker.send(messages(queue="elsewhere"))  # a snapshot lists them only after a later transaction has ended
        assert worker.claim() == []
    worker.clock.skew = 3 * HOUR * 1000

    assert ids(worker.claim(5)) == ids(first + second)


def test_a_claim_skips_the_jobs_of_another_and_finds_them_after_its_rollback(new_clerk):
    rival, worker = new_clerk(), new_clerk()
    worker.send(sent := messages(4))

    with pytest.raises(ZeroDivisionError), rival.uncommitted(lambda clerk: (clerk.claim(), clerk.claim())):
        assert ids(worker.claim()) == ids(sent[2:3])
        raise ZeroDivisionError

    assert ids(rival.claim()) == ids(sent[:1])
    assert ids(worker.claim(5)) == ids(sent[1::2])


def test_a_job_that_the_claiming_transaction_requeues_is_not_passed_over(new_clerk):
    worker, other = new_clerk(), new_clerk()
    worker.send(sent := messages())

    with worker.changing():
        held = worker.claim()
        other.send(messages(queue="elsewhere"))  # a later transaction ends first
        assert worker.claim() == []
        worker.settle(held, Released())

    assert ids(worker.claim()) == ids(sent)


def test_a_job_that_reappears_unannounced_is_found_when_the_bookmark_expires(postgres_world, new_clerk):
    worker = new_clerk()
    worker.send(sent := messages())
    worker.claim()
    assert worker.claim() == []
    postgres_world.sql("UPDATE dibs.dibs_states SET state = 0, receipt = NULL")  # as a crash undoes a claim
    assert worker.claim() == []

    worker.jobs._expiry -= job_table.BOOKMARKS_LAST

    assert ids(worker.claim()) == ids(sent)


def test_a_claim_takes_exactly_its_limit_whatever_the_statistics_say(postgres_world, new_clerk):
    worker = new_clerk()
    worker.send(messages())
    postgres_world.sql("ANALYZE dibs.dibs_states")
    worker.send(messages(50) + messages(2, priority=9))

    assert [len(worker.claim(limit)) for limit in (1, 3, 1, 7)] == [1, 3, 1, 7]
    assert list(states(postgres_world).values()).count(2) == 12


@pytest.mark.parametrize("count", [1, 2])
def test_a_settle_that_meets_a_recovery_is_refused_and_stores_nothing(postgres_world, new_clerk, count):
    worker, judge = new_clerk(), new_clerk()
    worker.send(sent := messages(count))
    held = worker.claim(count)

    lost = race(postgres_world, judge, lambda clerk: clerk.recover(worker), lambda: worker.settle(held, Done()))

    assert lost == held
    assert states(postgres_world) == dict.fromkeys(ids(sent), 0)
    assert postgres_world.sql("SELECT 1 FROM dibs.dibs_minutes") == []
    with pytest.raises(BrokerError, match="taken for dead"):
        worker.claim()


@pytest.mark.parametrize("keep", [0, HOUR])
@pytest.mark.parametrize("count", [1, 2, job_table._MANY_OUTCOMES])  # each has its own statement
def test_no_late_outcome_changes_a_job_that_another_worker_now_runs(postgres_world, new_clerk, count, keep):
    former, worker = new_clerk(), new_clerk()
    former.send(sent := messages(count, keep=keep))
    stale = former.claim(count)
    worker.recover(former)
    held = worker.claim(count)

    for outcome in Done(b"1"), Dead("failed", "e"), RetryIn(0, sent[0]), Released(), Cancelled():
        assert former.settle(stale, outcome) == stale
        assert states(postgres_world) == dict.fromkeys(ids(sent), 2)

    assert worker.settle(held, Done()) == []


def test_a_recovery_that_meets_a_settle_leaves_the_job_done(postgres_world, new_clerk):
    worker, judge = new_clerk(), new_clerk()
    worker.send(sent := messages())
    held = worker.claim()

    requeued = race(postgres_world, worker, lambda clerk: clerk.settle(held, Done()), lambda: judge.recover(worker))

    assert requeued == 0
    assert postgres_world.sql("SELECT id, state FROM dibs.dibs_jobs") == [(sent[0].id, 4)]


@pytest.mark.parametrize(
    ("kind", "answer_after", "state"),
    [("release", "cancelled", 5), ("retry", "cancelled", 5), ("done", "over", 4), ("dead", "over", 3)],
)
def test_a_cancel_that_meets_a_settle_in_either_order_is_not_lost(
    postgres_world, new_clerk, kind, answer_after, state
):
    worker, user = new_clerk(), new_clerk()
    worker.send(sent := messages(2))
    first, second = worker.claim(2)

    def settle(delivery):
        outcomes = {"release": Released(), "retry": RetryIn(0, delivery.message), "dead": Dead("failed", "e")}
        return worker.settle([delivery], outcomes.get(kind, Done()))

    answer = race(postgres_world, worker, lambda _: settle(first), lambda: user.cancel(first.message.id))
    lost = race(postgres_world, user, lambda clerk: clerk.cancel(second.message.id), lambda: settle(second))

    assert (answer, lost) == (answer_after, [])
    assert states(postgres_world) == dict.fromkeys(ids(sent), state)
    assert postgres_world.sql("SELECT 1 FROM dibs.dibs_cancels") == []


def test_a_cancel_that_meets_a_claim_reports_the_job_as_running(postgres_world, new_clerk):
    worker, user = new_clerk(), new_clerk()
    worker.send(sent := messages())

    answer = race(postgres_world, worker, lambda clerk: clerk.claim(), lambda: user.cancel(sent[0].id))

    assert answer == "requested"
    assert postgres_world.sql("SELECT job FROM dibs.dibs_cancels") == [(sent[0].id,)]


def test_two_replays_of_a_dead_letter_put_it_back_once(postgres_world, new_clerk):
    worker, user = new_clerk(), new_clerk()
    worker.send(messages())
    (held,) = worker.claim()
    worker.settle([held], Dead("failed", "e", run=Run(1, 2)))

    def replay(clerk):
        with clerk.changing() as changing:
            return changing.replay("q", [(held.receipt[0], held.message.id)])

    assert race(postgres_world, worker, replay, lambda: replay(user)) == 0
    assert postgres_world.sql("SELECT outcome FROM dibs.dibs_runs") == [("dead",)]
    assert ids(worker.claim(2)) == ids([held])


def test_a_purge_and_a_move_leave_a_job_that_is_being_claimed(postgres_world, new_clerk):
    worker, user = new_clerk(), new_clerk()
    worker.send(sent := messages(3))

    with worker.uncommitted(lambda clerk: clerk.claim()), user.changing() as changing:
        moving = changing.hold_for_move([1, 2], 1)
        purged = changing.purge("q", "ready", 10, Cutoff(0, 3))

    assert ([row.id for row in moving], purged) == ([sent[1].id], 1)
    assert states(postgres_world) == dict.fromkeys(ids(sent[:2]), 2)


def test_a_job_that_is_retried_by_hand_is_due_by_the_clock_of_the_server(new_clerk):
    clerk = new_clerk()
    clerk.clock.skew = -HOUR * 1000
    clerk.send(delayed := messages(due=now_ms() + 9 * HOUR * 1000))

    with clerk.changing() as changing:
        changing.retry(ids(delayed))

    assert ids(clerk.claim()) == ids(delayed)
