"""Debounced calls through the death of the leader, around a simulated server."""

from contextlib import closing

import pytest

from dibs.brokers.rabbitmq.ledger import entries
from dibs.brokers.rabbitmq.ledger.fitting import fit_entries
from dibs.model.keys import Keys
from tests.brokers.rabbitmq.gate.simulation import Server

WAIT = 5000


@pytest.fixture
def server():
    with closing(Server()) as server:
        server.worker()
        server.run()
        yield server


def call(server, text):
    server.now += 100
    keys = Keys(unique="aa", debounce=WAIT, max_wait=10 * WAIT, first_call=server.now)
    server.enqueue(text[:9], keys, body=text.encode(), due=server.now + WAIT)


def running(server):
    return [job.message.body for worker in server.workers.values() for job in worker.jobs.values()]


@pytest.mark.parametrize("effects", range(10))
def test_the_last_call_wins_wherever_the_leader_dies(server, effects):
    call(server, "first")
    server.run()
    call(server, "second")
    call(server, "last")

    server.step(crash_after=effects)

    server.wait(WAIT - 1)
    assert running(server) == []
    server.wait(1)
    assert running(server) == [b"last"]
    server.drain()
    assert (server.starts, len(server.jobs), server.backlog.size_bytes) == (["first"], 0, 0)


def test_a_call_whose_acknowledgement_was_lost_does_not_replace_a_later_one(server):
    call(server, "first")
    call(server, "second")
    second = server.jobs.ready[-1]
    server.run()
    call(server, "last")
    server.run()

    server.replace_leader()
    server.jobs.ready.appendleft(second)
    server.wait(WAIT)

    assert running(server) == [b"last"]


def start_with_follow_up(server):
    call(server, "old")
    server.wait(WAIT)
    call(server, "new")
    server.wait(WAIT)
    (worker,) = server.workers.values()
    return worker


def finish_all(server):
    bodies = []
    server.run(1)
    while running(server):
        bodies += running(server)
        for worker in server.workers.values():
            worker.finish()
        server.run()
    return bodies


@pytest.mark.parametrize("steps", range(2))
@pytest.mark.parametrize("effects", range(6))
def test_a_retry_gets_the_newer_arguments_wherever_the_leader_dies(server, steps, effects):
    start_with_follow_up(server).retry()

    for _ in range(steps):
        server.step()
    server.step(crash_after=effects)

    assert finish_all(server) == [b"new", b"new"]


@pytest.mark.parametrize("is_lost", [False, True])
def test_the_following_job_waits_until_the_leader_has_read_the_retry(server, is_lost):
    worker = start_with_follow_up(server)
    server.jobs.is_slow = True

    if is_lost:
        worker.store_retry(*worker.jobs.values())
        worker.disconnect()
        server.worker()
    else:
        worker.retry()

    server.run(1)
    assert running(server) == []
    server.jobs.is_slow = False
    assert finish_all(server) == [b"new", b"new"]


def test_a_call_during_a_run_is_newer_even_if_its_clock_is_behind(server):
    call(server, "old")
    server.wait(WAIT)
    server.now -= 2 * WAIT
    call(server, "new")
    server.wait(2 * WAIT)

    next(iter(server.workers.values())).disconnect()
    server.worker()

    assert finish_all(server) == [b"new", b"new"]


def test_a_merge_that_is_too_large_for_the_server_is_recorded_without_the_arguments(server):
    call(server, "first")
    call(server, "x" * 2000)
    server.run()

    (body,) = fit_entries(entries.encode(server.ledger[:1]), 1000)

    (merged,) = entries.decode(body)
    assert (merged.into, merged.call.body) == ("first", None)
