"""An index over days: one that has missed a part of the ledger, and one that is read now and then."""

import sqlite3
from contextlib import closing

import pytest

from dibs.brokers.contract import Queue
from dibs.brokers.rabbitmq.ledger import entries
from dibs.brokers.rabbitmq.ledger.entries import ReleaseSeen
from dibs.brokers.rabbitmq.ledger.index import index
from dibs.brokers.rabbitmq.ledger.index.index import Index
from dibs.model.message import new_id, now_ms
from dibs.operations.reports.errors import find_errors
from tests.support.rabbitmq.entries import HOUR, ended, enqueued
from tests.support.rabbitmq.ledgers import enqueue_entry, ids, ledger_of, open_at, write
from tests.support.waiting import until
from tests.support.worlds_rabbitmq import RabbitWorld
from tests.tools.doctor.looking import found, look


@pytest.fixture
def world(rabbit_node):
    with closing(RabbitWorld(rabbit_node)) as world:
        yield world


@pytest.fixture
def url(world):
    """The URL of a ledger with the smallest limit."""
    url = f"{world.url}?ledger_bytes=1000000"
    open_at(world, url).ledger.refresh()
    return url


def read_once(world, url):
    with closing(open_at(world, url)) as broker:
        broker.ledger.refresh()


def push_out(world, url, tmp_path, job):
    """Write large entries until a new machine no longer finds the job."""

    def is_deleted():
        write(world, [enqueue_entry(body=b"x" * 300_000)])
        with closing(open_at(world, f"{url}&index={tmp_path}/{new_id()}")) as fresh:
            return job.id not in ids(fresh)

    until(is_deleted)


def test_a_job_that_ended_in_a_gap_is_neither_ready_nor_lost(world, url, tmp_path):
    job = enqueued(now_ms() - HOUR)
    open_at(world, url).declare([Queue(name="a")])
    write(world, [job])
    world._opened[0].close()
    read_once(world, url)
    write(world, [enqueue_entry(body=b"x" * 300_000), enqueue_entry(), ended(job, "done", now_ms())])
    push_out(world, url, tmp_path, job)

    told = found(look(url, [Queue(name="a")], namespace=world.namespace))
    broker = open_at(world, url)

    assert broker.ledger.job(job.id) is None
    assert "overdue" not in told
    assert ids(broker) == ids(open_at(world, f"{url}&index={tmp_path}/fresh"))


@pytest.mark.parametrize("has_old_index", [True, False])
def test_a_restart_after_a_gap_is_not_taken_for_the_release_or_the_cause_of_an_error(
    world, url, tmp_path, has_old_index
):
    now, marker, failing = now_ms(), enqueue_entry(), enqueue_entry()
    write(world, [ReleaseSeen("v1", "a", now - 9 * HOUR)])
    assert [release.name for release in world._opened[0].ledger.releases()] == ["v1"]
    world._opened[0].close()
    write(
        world, [enqueue_entry(body=b"x" * 300_000), enqueue_entry(), ReleaseSeen("v2", "a", now - 8 * HOUR), marker]
    )
    push_out(world, url, tmp_path, marker)
    death = ended(failing, "dead", now - HOUR + 1, reason="failed", error="ValueError: no")
    write(world, [ReleaseSeen("v2", "a", now - HOUR), death, ReleaseSeen("v3", "a", now)])

    ledger = ledger_of(open_at(world, url if has_old_index else f"{url}&index={tmp_path}/fresh"))
    (group,) = find_errors(ledger, None, None, task=None, error=None, limit=None).groups

    assert [(release.name, release.at) for release in ledger.releases()] == [("v3", now)]
    assert group.release is None
    assert (ledger.missed > 0) == has_old_index


def test_an_index_that_is_read_in_large_batches_forgets_as_many_jobs_as_it_learns(tmp_path, monkeypatch):
    monkeypatch.setattr(index, "_PRUNED", 10)
    start = now_ms()

    with closing(Index(tmp_path / "index", "s")) as made:
        for now in range(start, start + 4 * HOUR, HOUR):
            monkeypatch.setattr(index, "now_ms", lambda now=now: now)
            jobs = [enqueued(now, keep=HOUR // 2) for _ in range(300)]
            made.apply([(made.next, entries.encode([*jobs, *(ended(job, "done", now) for job in jobs)]))])

    with closing(sqlite3.connect(made.path)) as connection:
        assert connection.execute("SELECT count(*) FROM dibs_jobs").fetchone() == (300,)
