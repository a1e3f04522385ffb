"""`Ledger.count`: the number of jobs that a list has, by status."""

from collections import Counter
from contextlib import closing

import pytest

from dibs.brokers.tables.ledger import job_counts
from dibs.ledger.job_info import STATUSES
from dibs.operations.search import select_jobs
from dibs.outcome import Dead
from tests.conformance.asking import snapshot
from tests.conformance.gated import Shop
from tests.support.waiting import until


def counted(app, **filters):
    return app.broker.ledger.count(select_jobs(filters))


def fill(shop):
    """Make jobs of every status, and return the id of one that waits for its retry."""
    tagged = shop.task("tagged", tags="key")
    done, dead, retried, running, holder = *map(tagged.enqueue, (1, 1, 1, 2)), shop.limited.enqueue(1)
    broken = shop.plain.prepare(1)
    shop.plain.enqueue(broken.output)
    shop.start(done, dead, retried, running, holder, broken)
    shop.end(done)
    shop.end(dead, Dead("failed", "failed"))
    shop.end(broken, Dead("failed", "other"))
    shop.fail(retried, 3600)
    shop.consumer.show(snapshot("host:1", *(delivery for _, delivery in shop._holders.values())))
    shop.limited.enqueue(1), shop.limited.using(delay=3600).enqueue(1)
    tagged.using(queue="other").enqueue(tagged.using(queue="other").prepare(12).output)
    tagged.using(queue="other", delay=0.001).enqueue(1)
    return retried.id


@pytest.mark.everyday
def test_each_count_is_the_length_of_its_list(app):
    with closing(Shop(app)) as shop:
        retried = fill(shop)
        shop.until(lambda: counted(app).numbers == Counter(pending=1, delayed=2, ready=3, running=2, done=1, dead=3))
        group = app.job(retried).info().error_group

        for filters in (
            {},
            {"queue": "other"},
            {"queue": "unknown"},
            {"task": "tagged"},
            {"tags": {"key": "1"}},
            {"tags": {"key": "*"}, "queue": "default"},
            {"error": group},
            {"error": group, "tags": {"key": "1"}},
            {"reason": "dependency"},
            {"since": 3600},
            {"until": 3600},
        ):
            listed = Counter({status: len(app.jobs(status=status, **filters).jobs) for status in STATUSES})
            assert counted(app, **filters) == (listed, frozenset()), filters
        assert counted(app, error=group).numbers == Counter(delayed=1, dead=1)
        assert counted(app, status="running").numbers == Counter(running=2)


def test_only_a_status_with_too_many_jobs_is_cut(app, monkeypatch):
    monkeypatch.setattr(job_counts, "MOST_READ", 3)
    task = app.task(name="tagged", tags="key")(lambda key: None)

    for delay in (None, None, None, None, None, 3600, 3600, 3600):
        task.using(delay=delay).enqueue(1)

    until(lambda: len(app.jobs().jobs) == 8)
    for filters in ({}, {"task": "tagged"}, {"tags": {"key": 1}}):
        assert counted(app, **filters) == (Counter(ready=3, delayed=3), {"ready"}), filters


def test_checks_that_run_out_of_time_are_cut(app, monkeypatch):
    monkeypatch.setattr(job_counts, "_BUDGET", -1)
    monkeypatch.setattr(job_counts, "_CHECKED_AT_ONCE", 2)
    task = app.task(name="tagged", tags="key")(lambda key: None)

    for _ in range(3):
        task.enqueue(1)

    until(lambda: counted(app, tags={"key": 1}, status="ready") == (Counter(ready=2), {"ready"}))
