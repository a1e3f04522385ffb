"""Stores errors, and reads the report of their groups."""

from dibs.brokers.tables.ledger import error_counts
from dibs.brokers.tables.ledger.error_counts import Failed
from dibs.ledger import periods
from dibs.ledger.job_info import JobSelection
from dibs.model.error_groups import kind_of
from dibs.model.message import now_ms
from dibs.outcome import Dead, Run
from tests.support.settling import take
from tests.support.sql_tables import write
from tests.support.waiting import job


def traceback_of(raised, line="pay(order)"):
    """Return a traceback of one frame that ends with `raised`."""
    return (
        f'Traceback (most recent call last):\n  File "/srv/shop/tasks.py", line 7, in charge\n    {line}\n{raised}\n'
    )


def die(broker, errors, at):
    consumer, held = take(broker, *(job("a", task="t") for _ in errors))
    outcomes = [Dead("failed", traceback_of(error), run=Run(at, at)) for error in errors]
    consumer.settle(list(zip(held, outcomes, strict=True)))
    consumer.close()
    return [each.message.id for each in held]


def retry(broker, errors, at):
    queue, prefix = broker._prefix + "a", broker._prefix
    failures = [Failed(kind_of("t", None, traceback_of(each)), "j", queue, at, each, False) for each in errors]
    write(broker, lambda connection: error_counts.add(connection, failures, prefix=prefix, now=now_ms()))


def report(broker, since=0, until=None, **given):
    window = periods.window(since, until, now_ms())
    return broker.ledger.errors(window, **{"task": None, "error": None, "limit": 50} | given)


def listed(broker, group):
    return {info.id for info in broker.ledger.jobs(JobSelection(error=group), limit=50).jobs}
