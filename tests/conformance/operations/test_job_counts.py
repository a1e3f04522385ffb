"""`Ledger.count`: the number of jobs that a list has, by status."""

from collections import Counter
from contextlib import closing

from dibs import Prefix
from dibs.brokers.tables.ledger import job_counts
from dibs.ledger.job_info import STATUSES
from dibs.operations.search import select_jobs
from tests.conformance.gated import Shop, fill
from tests.support.waiting import until


def counted(app, **filters):
    return app.broker.ledger.count(select_jobs(filters))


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
            {"tags": {"key": Prefix("")}, "queue": "default"},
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
