"""What is stored of a job: texts that the server refuses, times, statistics, and nothing once it is pruned."""

import inspect

import msgspec
import pytest

from dibs.brokers.postgres import enqueueing
from dibs.brokers.postgres.tables.job_table import PostgresJobTable
from dibs.brokers.sql.job_table import JobTable
from dibs.ledger.statistics import MINUTE
from dibs.model.headers import TAGS
from dibs.model.message import now_ms
from dibs.outcome import Dead, Done, RetryIn, Run
from tests.brokers.postgres.clerks import HOUR, ids, messages, new_clerk_fixture  # noqa: F401

ODD, ESCAPED = "a\0\udc80é\\u0000", "a\\x00\\udc80é\\u0000"


def test_the_job_table_inherits_no_statement():
    methods = {name for name, _ in inspect.getmembers(JobTable, inspect.isfunction) if name[0] != "_"}

    # `reschedule` runs the engine's own statements.
    assert methods - vars(PostgresJobTable).keys() == {"now", "reschedule"}
    assert "rescheduling" in vars(PostgresJobTable)


def test_nul_and_lone_surrogates_never_make_a_job_unstorable(new_clerk):
    clerk = new_clerk()
    (sent,) = messages(body=b"\0\xff", content_type=ODD, headers={"h": "\0", TAGS: {"t": "\0é"}})
    run = Run(now_ms(), now_ms(), log=["\0"])

    clerk.broker.send([sent, *messages(content_type=ODD)])
    first, other = clerk.claim(2)
    clerk.settle([other], Done(b"\xff\0", ODD, run))
    clerk.settle([first], RetryIn(0, msgspec.structs.replace(sent, error=ODD), run))
    (second,) = clerk.claim()
    clerk.settle([second], Dead("failed", ODD, run=run))

    assert second.message == msgspec.structs.replace(sent, content_type=ESCAPED, error=ESCAPED)
    dead, done = clerk.broker.ledger.job(sent.id), clerk.broker.ledger.job(other.message.id)
    assert (dead.status, dead.log, dead.tags) == ("dead", ["\0"], {"t": "\0é"})
    assert [each.error for each in dead.runs] == [ESCAPED, ESCAPED]
    assert (done.result, done.note) == (b"\xff", ESCAPED)


def test_times_are_stored_by_the_clock_of_the_server_and_come_back_by_that_of_the_worker(postgres_world, new_clerk):
    clerk = new_clerk()
    skew = clerk.clock.skew = HOUR * 1000
    now = now_ms()
    sent = messages(enqueued=now), messages(enqueued=now, due=now - 5, expires=now + 5)
    for each in sent:
        clerk.send(each)

    held = clerk.claim(2)
    clerk.settle(held, Done(run=Run(now + 1, now + 2)))

    assert [[each.message] for each in held] == list(sent)
    assert postgres_world.sql(
        "SELECT enqueued - %(t)s, due - %(t)s, started - %(t)s, ended - %(t)s FROM dibs.dibs_jobs ORDER BY seq",
        {"t": now + skew},
    ) == [(0, None, 1, 2), (0, -5, 1, 2)]


def test_a_batch_that_is_too_large_for_one_statement_is_stored_in_order(new_clerk, monkeypatch):
    monkeypatch.setattr(enqueueing, "_MOST_BYTES", 2000)
    clerk = new_clerk()

    clerk.broker.send(sent := messages(9, body=b"x" * 500))

    assert ids(clerk.claim(10)) == ids(sent)


def test_the_statistics_of_a_past_minute_become_one_row(postgres_world, new_clerk):
    clerk = new_clerk()
    postgres_world.sql("CREATE PUBLICATION everything FOR ALL TABLES")  # deletes then need a replica identity
    clerk.send(messages(21))
    for _ in range(20):
        clerk.settle(clerk.claim(), Done())
    clerk.clock.skew = 10 * MINUTE

    clerk.settle(clerk.claim(), Done())

    assert postgres_world.sql("SELECT count(*) - count(DISTINCT minute), sum(done) FROM dibs.dibs_minutes") == [
        (0, 21)
    ]


@pytest.mark.parametrize("run", [None, Run(1000, 1007)])
def test_a_job_that_ends_alone_is_stored_like_those_of_a_batch(postgres_world, new_clerk, run):
    clerk = new_clerk()
    clerk.send(messages(3, enqueued=980, due=990, priority=7))
    alone, *batch = clerk.claim(3)
    for each in (alone, batch[0]):
        clerk.cancel(each.message.id)

    assert clerk.settle([alone], Done(b"1", "note", run)) == clerk.settle(batch, Done(b"1", "note", run)) == []

    stored = postgres_world.sql("SELECT to_jsonb(job) - 'seq' - 'ended' FROM dibs.dibs_finished AS job")
    assert stored == [stored[0]] * 3
    sums = "sum(done), sum(runs), sum(ran), sum(waits), sum(waited), min(longest)"
    assert postgres_world.sql(f"SELECT {sums} FROM dibs.dibs_minutes") == [
        (3, 3, 21, 3, 30, 10) if run else (3, 0, 0, 0, 0, 0)
    ]
    assert postgres_world.sql("SELECT job FROM dibs.dibs_cancels") == []


def test_pruning_leaves_no_row_of_a_job(postgres_world, new_clerk):
    clerk = new_clerk()
    done, cancelled = messages(2, body=b"x" * 20_000, headers={TAGS: {"t": "v"}})
    clerk.send([done, cancelled])
    clerk.cancel(cancelled.id)
    clerk.settle(clerk.claim(), RetryIn(0, done, Run(now_ms(), now_ms(), log=["line"])))
    clerk.settle(clerk.claim(), Done())

    def used():
        tables = ("calls", "finished", "bodies", "runs", "notes", "tags")
        return [bool(postgres_world.sql(f"SELECT 1 FROM dibs.dibs_{table}")) for table in tables]

    assert clerk.prune(10) == 0
    assert all(used())
    clerk.clock.skew = 2 * HOUR * 1000
    assert [clerk.prune(1) for _ in range(3)] == [1, 1, 0]
    assert not any(used())
