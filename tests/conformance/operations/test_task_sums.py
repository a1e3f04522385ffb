"""The sums of tasks and queues over a range, and the releases that workers report."""

import datetime as dt

import pytest

from dibs import BadOption
from dibs.ledger import periods
from dibs.ledger.periods import DAY, HOUR
from dibs.ledger.snapshot import WorkerInfo
from dibs.ledger.statistics import MINUTE
from dibs.model.message import now_ms
from dibs.operations.reports.task_report import report_tasks
from dibs.outcome import Cancelled, Dead, Released, RetryIn, Run
from tests.support.settling import done, settle
from tests.support.waiting import job, until


def moment(ms):
    return dt.datetime.fromtimestamp(ms / 1000, dt.UTC)


def start_worker(broker, release, started):
    consumer = broker.consume(["a"], limit=1)
    fields = {"worker": "h:1", "host": "h", "pid": 1, "version": "1", "app": "a:b", "queues": ["a"], "slots": 1}
    consumer.show(WorkerInfo(release=release, started=started, at=started, **fields))
    return consumer


def test_tasks_are_ranked_by_run_time_and_compared_with_the_period_before(world):
    broker = world.open()
    start = periods.floor(now_ms(), HOUR) - 3 * HOUR
    at, again = start + 10 * MINUTE + 30_000, job("a", task="mail")
    settle(
        broker,
        *(done("mail", at, 100) for _ in range(17)),
        (again, RetryIn(3600.0, again.after_failure("boom"), Run(at, at + 100))),
        (job("a", task="mail"), Dead("failed", "boom", run=Run(at, at + 2000))),
        (job("b", task="mail"), Cancelled(Run(at, at + 2200))),
        (job("a", task="never ran"), Released()),
        done("report", at, 18_000),
        done("mail", at - HOUR, 3000),
        done("gone", at - HOUR, 10),
        done("later", at + HOUR, 10),
    )
    until(lambda: sum(each.runs for each in report_tasks(broker.ledger, 5 * 3600, None).tasks) == 24)

    found = report_tasks(broker.ledger, moment(start + 1), moment(start + HOUR - 1))

    assert (found.before, found.start, found.end) == (start - HOUR, start, start + HOUR)
    assert [(each.task, each.runs, each.failed, each.ran, each.share, each.change) for each in found.tasks] == [
        ("report", 1, 0, 18.0, 0.75, None),
        ("mail", 20, 2, 6.0, 0.25, 1.0),
        ("gone", 0, 0, 0, 0.0, -1.0),
    ]
    mail = found.tasks[1]
    assert (mail.median, mail.p95, mail.before.p95) == (0.1, pytest.approx(2.0, rel=0.07), 3.0)
    with pytest.raises(BadOption, match="later than"):
        report_tasks(broker.ledger, 60, 120)


def test_the_columns_of_a_chart_add_up_and_a_long_run_is_divided_among_them(world):
    broker, now = world.open(), now_ms()
    start = periods.floor(now, DAY) - 5 * DAY
    settle(broker, done("long", start + HOUR // 2, HOUR), done("short", now, 0, queue="b"))

    def by_queue():
        window = periods.window(start, None, now_ms() + HOUR)
        return sorted((each.queue, each.done, each.ran) for each in broker.ledger.queue_sums(window, DAY))

    until(lambda: by_queue() == [("a", 1, HOUR), ("b", 1, 0)])
    columns = broker.ledger.task_sums(periods.window(start, start + DAY, now), HOUR)

    assert {at: (tasks["long"].runs, tasks["long"].ran) for at, tasks in columns.items()} == {
        start: (0, pytest.approx(HOUR // 2, abs=10_000)),  # the server's clock may differ
        start + HOUR: (1, pytest.approx(HOUR // 2, abs=10_000)),
    }


def test_a_release_is_marked_when_it_changes_and_after_a_rollback(world):
    broker, now = world.open(), now_ms()
    starts = [("1.0", 9), ("1.0", 8), ("1.1", 7), (None, 6), ("<b>2</b>", 3)]
    consumers = [start_worker(broker, release, now - hours * HOUR) for release, hours in starts]
    until(lambda: len(broker.ledger.releases()) == 3)  # a rollback is a change only if "2" is stored before it
    consumers.append(start_worker(broker, "1.1", now - HOUR))
    until(lambda: len(broker.ledger.releases()) == 4)

    found = report_tasks(broker.ledger, 4 * 3600, None).releases

    assert [(each.name, round((now - each.at) / HOUR), each.is_return) for each in found] == [
        ("1.1", 7, False),
        ("<b>2</b>", 3, False),
        ("1.1", 1, True),
    ]
    for consumer in consumers:
        consumer.close()
