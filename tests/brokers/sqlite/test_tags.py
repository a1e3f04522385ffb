"""The index of tags in a file: how it is searched and emptied."""

import itertools
import sqlite3
from contextlib import closing

import pytest
from msgspec.structs import astuple

from dibs import Dibs, Done, Prefix
from dibs.brokers.rabbitmq.ledger import entries
from dibs.brokers.rabbitmq.ledger.index.index import Index
from dibs.brokers.sql import claimed_rows, rows
from dibs.brokers.tables import pruning, queries, tags
from dibs.ledger.job_info import JobSelection
from dibs.model.message import now_ms
from dibs.model.selection import TagFilter
from tests.conformance.asking import paged
from tests.support.waiting import job


@pytest.fixture
def app(tmp_path):
    with closing(Dibs(f"sqlite:///{tmp_path}/dibs.db")) as made:
        yield made


@pytest.fixture
def work(app):
    return app.task(name="work", tags=("order", "shop"), retries=0)(lambda order, shop=None: 1 / order)


@pytest.fixture
def file(app, work):
    app.jobs()
    with closing(sqlite3.connect(app.broker.location, isolation_level=None)) as connection:
        yield connection


def indexed(file):
    return [job_id for (job_id,) in file.execute("SELECT job FROM dibs_tags ORDER BY number")]


def test_rows_that_differ_only_in_their_headers_are_one_group():
    messages = [job("q", headers=each) for each in ({"a": 1}, {}, {"dibs-tags": {"b": "2"}}, {"a": 1})]
    stored = [astuple(rows.to_row(each, ""))[: len(rows.MessageRow.__struct_fields__)] for each in messages]

    groups = claimed_rows.to_groups(rows.ClaimedRow(*row, seq, 0) for seq, row in enumerate(stored))

    assert [each.message for each in claimed_rows.to_deliveries(groups, "q", 1)] == messages
    assert len(groups) == 1


def test_tags_are_removed_with_their_job(app, work, file):
    kept, dead = work.enqueue(1), work.enqueue(0)
    work.using(keep=0).enqueue(2)
    work.using(keep=0).enqueue(3).cancel()
    work.using(delay=3600).enqueue(4)

    app.drain()
    app.control.purge("default", "delayed")
    assert indexed(file) == [kept.id, dead.id]
    app.control.drop(dead.id)
    pruning.prune(file, 2**62, 10)

    assert indexed(file) == []


def test_every_way_to_search_finds_the_same_jobs(app, work, monkeypatch):
    monkeypatch.setattr(tags, "_NEWEST", 15)
    monkeypatch.setattr(tags, "_TOP", 3)
    monkeypatch.setattr(queries, "_CHECKED_AT_ONCE", 2)
    monkeypatch.setitem(queries.jobs.__kwdefaults__, "budget", -1)
    jobs = app.enqueue_many(work.prepare(number, number % 3) for number in range(40))
    app.broker.cancel([each.id for each in jobs[::7]])
    every = app.jobs().jobs

    for prefix, status, limit in itertools.product(["", "1", "28"], ["ready", "cancelled"], [1, 4, 50]):
        wanted = [each.id for each in every if each.status == status and each.tags["order"].startswith(prefix)]
        assert paged(app, tags={"order": Prefix(prefix)}, status=status, limit=limit) == wanted
        both = paged(app, tags={"order": Prefix(prefix), "shop": 1}, status=status, limit=limit)
        assert both == [each.id for each in every if each.id in wanted and each.tags["shop"] == "1"]
    assert app.jobs(tags={"shop": 1}, task="other", timeout=0).is_cut
    assert not app.jobs(tags={"shop": 1}, task="other").is_cut


def test_a_slow_machine_does_not_cut_a_search_among_a_few_jobs(app, work, monkeypatch):
    monkeypatch.setitem(queries.jobs.__kwdefaults__, "budget", -1)
    monkeypatch.setattr(queries, "_GROUP_BUDGET", 0)
    dead = work.enqueue(0, 1)
    work.enqueue(1, 1)
    app.drain()
    app.task(name="other", tags="shop")(lambda shop: None).enqueue(1)
    group = app.jobs(status="dead").jobs[0].error_group

    for filters in ({"tags": {"shop": 1}, "task": "work", "status": "dead"}, {"tags": {"shop": 1}}, {}):
        page = app.jobs(**filters, error=group, timeout=0)
        assert ([each.id for each in page.jobs], page.next, page.is_cut) == ([dead.id], None, False)
    page = app.jobs(tags={"shop": 1}, task="work", timeout=0)
    assert (len(page.jobs), page.next, page.is_cut) == (2, None, False)


def test_the_work_of_a_search_does_not_grow_with_the_number_of_jobs(app, work, file):
    def steps():
        counted = []
        file.set_progress_handler(lambda: counted.append(1), 1)
        assert len(queries.jobs(file, JobSelection(tags=(TagFilter("order", "5"),)), limit=50).jobs) == 1
        return len(counted)

    app.enqueue_many(map(work.prepare, range(10)))
    few = steps()
    app.enqueue_many(map(work.prepare, range(10, 1000)))

    assert steps() <= 2 * few


def test_the_tags_and_headers_of_private_jobs_are_erased_from_the_file(app, tmp_path):
    work = app.task(name="private", private=True)(lambda: None).using(tags={"a": "SECRET"}, headers={"b": "SECRET"})
    app.enqueue_many(work.prepare() for _ in range(50))[7].cancel()

    app.drain()
    app.close()

    assert b"SECRET" not in (tmp_path / "dibs.db").read_bytes()


@pytest.mark.parametrize("step", [1, -1], ids=["in order", "end first"])
def test_the_local_index_of_a_ledger_keeps_tags_as_long_as_their_job(tmp_path, step):
    headers = {"dibs-tags": {"order": "1"}, "tenant": "t"}
    messages = [job("q", id=f"keep {n}", task="t", headers=headers, enqueued=now_ms(), keep=n) for n in (0, 3600)]
    records = [*map(entries.enqueued, messages), *(entries.ended(each, Done(), "w", now_ms()) for each in messages)]

    with closing(Index(tmp_path / "index.db", "s")) as index, closing(sqlite3.connect(index.path)) as file:
        for offset, record in enumerate(records[::step]):
            index.apply([(offset, entries.encode([record]))])

        assert indexed(file) == ["keep 3600"]
        assert queries.job(file, "keep 3600").headers == {"tenant": "t"}
