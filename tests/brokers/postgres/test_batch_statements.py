"""The claim and the settle of many jobs: they do as the released functions, and their work is bounded."""

from contextlib import closing

import pytest
from msgspec.structs import replace

from dibs.brokers.postgres.tables import job_table
from dibs.brokers.sql import claimed_rows
from dibs.model.message import now_ms
from dibs.outcome import Cancelled, Dead, Done, Released, RetryIn, Run
from tests.brokers.postgres.clerks import (  # noqa: F401
    HOUR,
    ids,
    messages,
    new_clerk_fixture,
    outlast_transactions,
    race,
)
from tests.brokers.postgres.filling import fill

BATCH = 100
TABLES = ["dibs.dibs_calls", "dibs.dibs_states", "dibs.dibs_finished", "dibs.dibs_bodies"]
ROWS = """
SELECT id, state, priority, due, expires, returns, attempt, crashes, keep, private, started, worker, headers, error,
       reason, note, result, body, ended
FROM dibs.dibs_jobs ORDER BY id
"""
SUMS = "SELECT sum(done), sum(retried), sum(dead), sum(cancelled), sum(runs), sum(ran) FROM dibs.dibs_minutes"


def of_every_kind(now):
    kinds = [
        {},
        {"priority": 7},
        {"due": now - 5},
        {"expires": now + HOUR * 1000},
        {"keep": 0},
        {"is_private": True},
        {"body": b""},
        {"body": b"x" * 20_000},
        {"task": None, "content_type": "text/plain", "properties": {"a": 1}},
        {"attempt": 3, "crashes": 1, "is_suspect": True, "error": "earlier", "unknown_since": now},
    ]
    jobs = [each for _ in range(BATCH // len(kinds)) for kind in kinds for each in messages(enqueued=now, **kind)]
    return [replace(each, headers={"own": n}) if n % 3 else each for n, each in enumerate(jobs)]


def test_many_jobs_get_the_deliveries_and_the_rows_that_the_released_functions_give(
    postgres_world, new_clerk, monkeypatch
):
    clerk, now = new_clerk(), now_ms()
    sent, run = of_every_kind(now), Run(now + 1, now + 3)

    def live():
        clerk.send(sent)
        held = clerk.claim(BATCH)
        outcomes = []
        for n, delivery in enumerate(held):
            kinds = [Done(b"%d" % n, run=run), Done(note="why", run=run), Done(b"", run=run), Cancelled(run)]
            kinds += [Dead("failed", "e", run=run), RetryIn(0, delivery.message, run), Released()]
            outcomes.append((delivery, kinds[n % len(kinds)]))
        with clerk.changing() as changing:
            assert changing.settle(outcomes, "h:1").lost == []
        stored = postgres_world.sql(ROWS), postgres_world.sql(SUMS)
        postgres_world.sql(f"TRUNCATE {', '.join(TABLES)}, dibs.dibs_minutes")
        return [each.message for each in held], stored

    by_columns = live()
    monkeypatch.setattr(claimed_rows, "FEW_JOBS", BATCH)
    monkeypatch.setattr(job_table, "_MANY_OUTCOMES", BATCH + 1)

    assert len(by_columns[0]) == BATCH
    assert by_columns == live()


def test_a_lost_receipt_in_the_middle_of_a_batch_is_refused_alone(postgres_world, new_clerk):
    clerk = new_clerk()
    clerk.send(messages(BATCH + 1))
    held = clerk.claim(BATCH)
    clerk.settle([held[50]], Released())
    again, newer = clerk.claim(2)  # so the batch names both claims of that job

    assert clerk.settle([*held, newer], Done()) == [held[50]]

    assert postgres_world.sql("SELECT id FROM dibs.dibs_jobs WHERE state <> 4") == [(again.message.id,)]
    assert postgres_world.sql(SUMS)[0][0] == BATCH


def test_a_second_outcome_in_the_middle_of_a_batch_is_refused_alone(new_clerk):
    clerk = new_clerk()
    clerk.send(messages(BATCH))
    held = clerk.claim(BATCH)

    assert clerk.settle([*held, held[50]], Done()) == [held[50]]


def test_a_batch_that_waits_for_a_recovery_stores_nothing(postgres_world, new_clerk):
    clerk, judge = new_clerk(), new_clerk()
    clerk.send(messages(BATCH))
    held = clerk.claim(BATCH)

    lost = race(postgres_world, judge, lambda each: each.recover(clerk), lambda: clerk.settle(held, Done()))

    assert lost == held
    assert postgres_world.sql("SELECT DISTINCT state FROM dibs.dibs_jobs") == [(0,)]


def test_a_batch_resolves_the_cancel_requests_of_its_own_jobs_only(postgres_world, new_clerk):
    clerk = new_clerk()
    clerk.send(messages(BATCH + 1))
    *held, running = clerk.claim(BATCH + 1)
    for each in held[50], running:
        clerk.cancel(each.message.id)

    assert clerk.settle(held, Done()) == []

    assert postgres_world.sql("SELECT job FROM dibs.dibs_cancels") == [(running.message.id,)]


def test_a_large_claim_passes_over_the_jobs_that_another_is_taking(new_clerk):
    first, second = new_clerk(), new_clerk()
    first.send(sent := messages(2 * BATCH))

    with first.uncommitted(lambda each: each.claim(BATCH)):
        assert ids(second.claim(2 * BATCH)) == ids(sent[BATCH:])


@pytest.mark.parametrize(
    "large",
    [
        {"body": b"x" * 10_000},
        {"body": b"x" * 20_000},
        {"body": b"x" * 100_000},
        {"headers": {"long": "x" * 10_000}},
        {"error": "x" * 10_000},
    ],
    ids=["body", "body apart", "body in its own group", "headers", "error"],
)
@pytest.mark.parametrize("few", [4, BATCH], ids=["as groups", "as rows"])
def test_a_claim_stops_at_its_bound_in_bytes_across_priorities(postgres_world, new_clerk, monkeypatch, large, few):
    monkeypatch.setattr(claimed_rows, "FEW_JOBS", few)
    monkeypatch.setattr(claimed_rows, "MOST_BYTES", 55_000)
    clerk = new_clerk()
    clerk.send(sent := [each for priority in (9, 8, 7) for each in messages(3, priority=priority, **large)])
    count = 55_000 // max(10_000, len(sent[0].body)) + 1

    with clerk.changing() as changing:
        got = changing.claim("q", clerk.id << 40, BATCH)

    assert (ids(got), changing.is_full) == (ids(sent[:count]), True)
    assert postgres_world.sql("SELECT count(*) FROM dibs.dibs_states WHERE state = 2") == [(count,)]


@pytest.mark.parametrize("others", [1, 20], ids=["near", "far apart"])
def test_a_large_claim_returns_only_the_jobs_of_its_queue(new_clerk, others):
    clerk = new_clerk()
    sent = [each for _ in range(5) for each in messages() + messages(others, queue="other")]
    clerk.send(sent)

    assert ids(clerk.claim(BATCH)) == [each.id for each in sent if each.queue == "q"]


def test_a_large_claim_delivers_each_job_once_and_none_from_a_gap_of_any_size(new_clerk):
    clerk = new_clerk()

    for gap in range(20):  # dibs_calls_of reads two jobs in another way from a gap of 1, and again from 15
        first, last = messages(2)
        clerk.send([first, *messages(gap, due=now_ms() + HOUR * 1000), last])

        assert ids(clerk.claim(BATCH)) == ids([first, last]), gap


def cost_of_a_batch(clerk):
    def live():
        held = clerk.claim(BATCH)
        assert (len(held), clerk.settle(held, Done())) == (BATCH, [])

    clerk.send(messages(5 * BATCH))
    return min(clerk.work(live) for _ in range(5))  # see outlast_transactions


@pytest.mark.parametrize("statistics", ["none", "of empty tables", "of emptied tables", "of no running job"])
def test_a_batch_reads_no_other_jobs_whatever_the_statistics_are(postgres_world, new_clerk, statistics):
    clerk, other = new_clerk(), new_clerk()
    for table in TABLES:
        postgres_world.sql(f"ALTER TABLE {table} SET (autovacuum_enabled = off)")
    if statistics == "of emptied tables":
        clerk.send(messages(10 * BATCH, keep=0))
        clerk.settle(clerk.claim(10 * BATCH), Done())
    if "empt" in statistics:
        postgres_world.sql(f"VACUUM ANALYZE {', '.join(TABLES)}")
        cost_of_a_batch(clerk)  # the session keeps these plans
        postgres_world.sql("DELETE FROM dibs.dibs_finished; DELETE FROM dibs.dibs_calls")
        postgres_world.sql("ALTER TABLE dibs.dibs_calls ALTER seq RESTART")
    with closing(postgres_world.connect()) as connection:
        fill(connection, finished=0, waiting=60 * BATCH, now=now_ms())
    if statistics == "of no running job":
        postgres_world.sql(f"ANALYZE {', '.join(TABLES)}")
    postgres_world.sql(f"UPDATE dibs.dibs_states SET state = 2, receipt = {other.id << 40} WHERE state = 0")
    outlast_transactions(postgres_world)

    assert cost_of_a_batch(clerk) < 40 * BATCH


def test_an_old_snapshot_does_not_make_batches_more_expensive(postgres_world, new_clerk):
    clerk = new_clerk()
    with closing(postgres_world.connect()) as reader:
        reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        reader.execute("SELECT pg_current_xact_id()")
        cost_of_a_batch(clerk)
        fresh = cost_of_a_batch(clerk)

        clerk.send(messages(30 * BATCH))
        clerk.settle(clerk.claim(30 * BATCH), Done())

        assert cost_of_a_batch(clerk) < 1.3 * fresh
